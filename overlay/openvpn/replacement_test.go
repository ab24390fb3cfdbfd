package openvpn

import (
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
)

func TestClampKeepsTheChecksum(t *testing.T) {
	sum := func(b []byte) (total int) {
		for i := 0; i < len(b); i += 2 {
			total += int(binary.BigEndian.Uint16(b[i:]))
		}
		return total % 0xffff
	}
	r := rand.New(rand.NewPCG(1, 2))
	for range 5000 {
		packet := make([]byte, ipv4Header+tcpHeader+12)
		tcp := packet[ipv4Header:]
		for i := range tcp {
			tcp[i] = byte(r.Uint32())
		}
		packet[0] = 0x45
		packet[9] = 6
		tcp[12] = byte(len(tcp)/4) << 4
		clampMSS(packet[:r.IntN(len(packet))], 1300) // random options in a short packet
		tcp[13] |= 2
		at := tcpHeader + copy(tcp[tcpHeader:], append(slices.Repeat([]byte{1}, r.IntN(6)), 2, 4))
		before := sum(tcp)
		want := min(binary.BigEndian.Uint16(tcp[at:]), 1300)
		clampMSS(packet, 1300)
		if got := binary.BigEndian.Uint16(tcp[at:]); got != want || sum(tcp) != before {
			t.Fatalf("the MSS is %d, want %d, in %x", got, want, packet)
		}
	}
}

func TestUnfinishedHandshakesLeaveOutRevokedClients(t *testing.T) {
	var log handshakeLog
	for _, cause := range []error{ErrRevoked, errors.New("bad certificate"), errDisabled, errors.New("timeout")} {
		log.begin()
		log.fail(netip.MustParseAddrPort("192.0.2.1:5000"), cause)
	}
	if u := log.snapshot(); u.Count != 2 || u.LastError != "192.0.2.1:5000: timeout" {
		t.Errorf("got %+v", u)
	}
	log.succeed()
	if u := log.snapshot(); u != (Unfinished{}) {
		t.Errorf("after a success, got %+v", u)
	}
}
