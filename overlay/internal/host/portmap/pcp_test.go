package portmap

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

// grant makes the answer to a question for a mapping, in the protocol of the question.
func grant(question []byte, external string) []byte {
	at := netip.MustParseAddrPort(external)
	b := bytes.Clone(question)
	b[1] |= pcpReply
	if b[0] == pcpVersion {
		clear(b[8:pcpHeader])
		binary.BigEndian.PutUint32(b[8:], 1000)
		if len(b) > pcpHeader {
			addr := at.Addr().As16()
			binary.BigEndian.PutUint16(b[42:], at.Port())
			copy(b[44:], addr[:])
		}
		return b
	}
	b = append(b[:2], 0, 0, 0, 0, 3, 232)
	if question[1] == pmpAddress {
		return append(b, at.Addr().AsSlice()...)
	}
	b = append(b, question[4:6]...)
	b = binary.BigEndian.AppendUint16(b, at.Port())
	return append(b, question[8:12]...)
}

// TestAnswersSayWhatWasGranted is a property: whatever is asked and granted, it is read as it was written, and one byte less
// is no answer.
func TestAnswersSayWhatWasGranted(t *testing.T) {
	for range 2000 {
		internal, external, seconds := rand.N[uint16](65535)+1, rand.N[uint16](65535)+1, rand.Uint32()
		at := netip.AddrPortFrom(netip.AddrFrom4([4]byte{byte(seconds), 2, 3, byte(internal)}), external)
		var nonce [12]byte
		binary.BigEndian.PutUint64(nonce[:], rand.Uint64())

		b := grant(pcpRequest(self, seconds, nonce, internal, anyExternal), at.String())
		want := pcpAnswer{lifetime: seconds, nonce: nonce, internal: internal, external: at}
		if got, ok := parsePCP(b); !ok || got != want {
			t.Fatalf("pcp: %x is %+v, %v, want %+v", b, got, ok, want)
		}
		if got, ok := parsePCP(b[:len(b)-1]); ok {
			t.Fatalf("pcp: %x without its end is %+v", b, got)
		}

		b = grant(pmpRequest(pmpMap, internal, 0, seconds), at.String())
		mapped := pmpAnswer{op: pmpMap, internal: internal, external: external, lifetime: time.Duration(seconds) * time.Second}
		if got, ok := parsePMP(b); !ok || got != mapped {
			t.Fatalf("nat-pmp: %x is %+v, %v, want %+v", b, got, ok, mapped)
		}
		if got, ok := parsePMP(b[:len(b)-1]); ok {
			t.Fatalf("nat-pmp: %x without its end is %+v", b, got)
		}
	}
}

// TestQuestionsOnTheWire compares with bytes put together by hand from the drawings in the RFCs.
func TestQuestionsOnTheWire(t *testing.T) {
	want := "\x02\x01\x00\x00\x00\x00\x0e\x10" + "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\xff\xff\xc0\xa8\x01\x02" +
		"abcdefghijkl" + "\x11\x00\x00\x00" + "\x46\x1a\x46\x1b" + "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\xff\xff\x00\x00\x00\x00"
	if got := pcpRequest(self, 3600, [12]byte([]byte("abcdefghijkl")), 17946, netip.MustParseAddrPort("0.0.0.0:17947")); string(got) != want {
		t.Errorf("pcp: got %q, want %q", got, want)
	}
	if got, want := pmpRequest(pmpMap, 17946, 17947, 3600), "\x00\x01\x00\x00\x46\x1a\x46\x1b\x00\x00\x0e\x10"; string(got) != want {
		t.Errorf("nat-pmp: got %q, want %q", got, want)
	}
}

// An answer counts only if it is to this question: another gateway behind the same router asks as well, and who does not see
// the questions guesses.
func TestAnswersToOtherQuestionsAreDropped(t *testing.T) {
	for name, spoil := range map[string]func(b []byte) []byte{
		"nonce":        func(b []byte) []byte { b[24]++; return b },
		"port":         func(b []byte) []byte { b[41]++; return b },
		"protocol":     func(b []byte) []byte { b[36] = 6; return b },
		"a question":   func(b []byte) []byte { b[1] &^= pcpReply; return b },
		"announcement": func(b []byte) []byte { b[1] = pcpReply; return b },
		"cut":          func(b []byte) []byte { return b[:40] },
		"empty":        func([]byte) []byte { return nil },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := &lan{udp: func(to netip.AddrPort, question []byte) []datagram {
					return []datagram{{to, spoil(grant(question, "25.0.0.1:17946"))}}
				}}
				p := &pcp{udpClient: &udpClient{network: l, count: l.count}, port: 17946, nonce: [12]byte{1}}
				if got, err := p.acquire(t.Context(), atHome, wanted); !errors.Is(err, errSilent) || l.counts["portmap.format"] != len(replyTimeouts) {
					t.Errorf("got %v, %v, and counted %v", got, err, l.counts)
				}
			})
		})
	}
}

func TestRefusalsAreUnderstood(t *testing.T) {
	at := netip.AddrPortFrom(router, serverPort)
	for name, row := range map[string]struct {
		answer   func(question []byte) []byte
		pcp, pmp string
	}{
		"an older router": {func([]byte) []byte { return []byte{0, 129, 0, 1, 0, 0, 0, 9} }, "no answer", "no answer"},
		"a newer router": {func(q []byte) []byte {
			b := grant(q, "25.0.0.1:1")
			b[0], b[3] = 2, 1
			return append(b, make([]byte, 60)...)
		}, "no answer", "no answer"},
		"forbidden": {func(q []byte) []byte { b := grant(q, "25.0.0.1:1"); b[3] = 2; return b }, "not authorised", "not authorised"},
		"granted for no time": {func(q []byte) []byte {
			b := grant(q, "25.0.0.1:1")
			clear(b[4:8])
			clear(b[12:min(16, len(b))])
			return b
		}, "an answer without a mapping", "an answer without a mapping"},
		"granted without a port": {func(q []byte) []byte { return grant(q, "25.0.0.1:0") }, "an answer without a mapping", "an answer without a mapping"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := &lan{udp: func(_ netip.AddrPort, question []byte) []datagram { return []datagram{{at, row.answer(question)}} }}
				a := &udpClient{network: l, count: l.count}
				_, err := (&pcp{udpClient: a, port: 17946}).acquire(t.Context(), atHome, wanted)
				_, pmpErr := (&natpmp{udpClient: a, port: 17946}).acquire(t.Context(), atHome, wanted)
				if err == nil || err.Error() != row.pcp || pmpErr == nil || pmpErr.Error() != row.pmp {
					t.Errorf("got %v and %v, want %q and %q", err, pmpErr, row.pcp, row.pmp)
				}
			})
		})
	}
}

func FuzzAnswers(f *testing.F) {
	f.Add(grant(pcpRequest(self, 3600, [12]byte{1}, 17946, anyExternal), "25.0.0.1:17946"))
	f.Add(grant(pmpRequest(pmpMap, 17946, 0, 3600), "25.0.0.1:17946"))
	f.Add(grant(pmpRequest(pmpAddress, 0, 0, 0), "25.0.0.1:17946"))
	f.Add([]byte("HTTP/1.1 200 OK\r\nLOCATION: http://192.168.1.1:5000/desc.xml\r\n\r\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if a, ok := parsePCP(b); ok {
			again := grant(pcpRequest(self, a.lifetime, a.nonce, a.internal, anyExternal), a.external.String())
			if !bytes.Equal(again[24:60], append(append(bytes.Clone(b[24:37]), 0, 0, 0), b[40:60]...)) {
				t.Errorf("%x is read as %+v, which is %x", b, a, again)
			}
		}
		if a, ok := parsePMP(b); ok && a.result == 0 && a.op == pmpMap && uint64(a.lifetime/time.Second) != uint64(binary.BigEndian.Uint32(b[12:])) {
			t.Errorf("%x is read as %+v", b, a)
		}
		if u := parseLocation(b); u != nil && leadsTo(u, router) && u.Hostname() != router.String() {
			t.Errorf("%q leads to %s", b, u)
		}
	})
}
