package wgfast_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// FuzzAgainstWireGuardGo reads its input as a script of a peer, and plays it to our device and to that of
// wireguard-go in virtual time: handshakes in both roles and transport messages, valid, mutated, replayed
// and reordered. Both must accept the same messages and deliver the same packets.
func FuzzAgainstWireGuardGo(f *testing.F) {
	for seed := range 2 {
		f.Add(randomScript(byte(seed)))
	}
	f.Fuzz(func(t *testing.T, script []byte) { play(t, script, make(map[string]int)) })
}

func TestAcceptsWhatWireGuardGoAccepts(t *testing.T) {
	testwait.Long(t)
	seen := make(map[string]int)
	for seed := range 20 {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { play(t, randomScript(byte(100+seed)), seen) })
	}
	t.Log(seen)
	for _, kind := range []string{"initiation", "response", "transport", "replay"} {
		if seen[kind+" accepted"] == 0 || seen[kind+" refused"] == 0 {
			t.Errorf("the scripts lack an accepted or a refused %s", kind)
		}
	}
	if seen["delivered"] == 0 {
		t.Error("the scripts delivered no packet")
	}
}

func randomScript(seed byte) []byte {
	script := make([]byte, 1200)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(script)
	return script
}

// forBoth is one value for each device, ours first. Each chooses its own ephemeral keys and indexes, so
// the same message has other bytes for each, except for an initiation.
type forBoth[T any] [2]T

// peerSession is a handshake that both devices have accepted.
type peerSession struct {
	keys    forBoth[sendingKey]
	highest uint64 // counter
}

// player is the state of a script.
type player struct {
	t       *testing.T
	script  []byte
	devices forBoth[*compared]
	seen    map[string]int // outcomes, by kind of message
	log     []string

	serial      uint32
	accepted    int               // bytes, so far
	sessions    []*peerSession    // oldest first
	history     []forBoth[[]byte] // every message that was made, sent or held back
	initiations forBoth[[]byte]   // of the devices, while both wait for a response
}

func play(t *testing.T, script []byte, seen map[string]int) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		p := &player{t: t, script: script[:min(len(script), 4096)], seen: seen, devices: forBoth[*compared]{startOurs(t), startReference(t)}}
		if p.choose(2) == 1 {
			p.hostSends()
		}
		for len(p.script) > 0 {
			switch n := p.choose(16); {
			case p.initiations[0] != nil && n < 14:
				p.respond()
			case len(p.sessions) == 0 || n == 8:
				p.initiate()
			case n == 9:
				p.wait()
			case n == 10 || n == 11:
				p.replay()
			default:
				p.transports()
			}
		}
	})
}

// choose takes a number below n from the script; after its end, 0.
func (p *player) choose(n int) int {
	if len(p.script) == 0 {
		return 0
	}
	b := p.script[0]
	p.script = p.script[1:]
	return int(b) % n
}

func oneOf[T any](p *player, values ...T) T { return values[p.choose(len(values))] }

func (p *player) note(format string, args ...any) {
	p.log = append(p.log, fmt.Sprintf(format, args...))
}

// outcome is what is compared after each batch.
type outcome struct {
	Accepted  int // bytes
	Responses int
	Delivered [][]byte
}

// send gives a batch to both devices. It returns whether they accepted a message of it, and their responses.
func (p *player) send(kind string, batch ...forBoth[[]byte]) (accepted bool, responses forBoth[[]byte]) {
	var outcomes forBoth[outcome]
	for i, d := range p.devices {
		var messages [][]byte
		for _, m := range batch {
			messages = append(messages, m[i])
		}
		d.fromPeer <- messages
		synctest.Wait()
		delivered, sent := d.take()
		outcomes[i] = outcome{Accepted: d.accepted() - p.accepted, Delivered: delivered}
		for _, m := range sent {
			if m[0] == 2 {
				outcomes[i].Responses++
				responses[i] = m
			}
		}
	}
	p.note("%s: %d bytes accepted, %d packets delivered", kind, outcomes[1].Accepted, len(outcomes[1].Delivered))
	if diff := cmp.Diff(outcomes[1], outcomes[0]); diff != "" {
		p.t.Fatalf("the devices differ (-wireguard-go +ours):\n%s\nafter:\n%s", diff, strings.Join(p.log, "\n"))
	}
	p.accepted += outcomes[0].Accepted
	p.seen["delivered"] += len(outcomes[0].Delivered)
	accepted = outcomes[0].Accepted > 0
	p.seen[kind+map[bool]string{true: " accepted", false: " refused"}[accepted]]++
	if responses[0] != nil {
		// wireguard-go has now forgotten its own initiation. Ours keeps it on purpose: TestHandshakesThatCrossNeedNoRetry.
		p.forgetInitiations()
	}
	return accepted, responses
}

// forgetInitiations ends the responses, also those that were held back.
func (p *player) forgetInitiations() {
	if p.initiations[0] != nil {
		p.initiations = forBoth[[]byte]{}
		p.history = slices.DeleteFunc(p.history, func(m forBoth[[]byte]) bool { return m[0][0] == 2 })
	}
}

// mutate remembers a message for replay, and returns it unchanged three times out of four.
func (p *player) mutate(m forBoth[[]byte]) forBoth[[]byte] {
	p.history = append(p.history, m)
	if p.choose(4) < 3 {
		return m
	}
	how, at, bit := p.choose(5), p.choose(len(m[0])), byte(1)<<p.choose(8)
	p.note("mutation %d at byte %d with %#x", how, at, bit)
	for i := range m {
		b := bytes.Clone(m[i])
		switch how {
		case 0:
			b = b[:at]
		case 1:
			b = append(b, make([]byte, 1+at)...)
		case 2:
			b[at%16] ^= bit // type, indexes or counter
		default:
			b[at] ^= bit
		}
		if how >= 2 && how != 3 && m[i][0] != 4 {
			setMAC1(b, deviceKey.PublicKey().Bytes()) // as anyone can who knows the public key
		}
		m[i] = b
	}
	return m
}

// hostSends makes the devices begin a handshake.
func (p *player) hostSends() {
	for i, d := range p.devices {
		d.fromHost <- ipPacket(netip.MustParseAddr("10.1.0.1"), netip.MustParseAddr("10.2.0.1"), 60, 60, 0)
		synctest.Wait()
		_, sent := d.take()
		if len(sent) != 1 || sent[0][0] != 1 {
			p.t.Fatalf("device %d sent %x, want an initiation", i, sent)
		}
		p.initiations[i] = sent[0]
	}
}

func (p *player) respond() {
	p.serial++
	preshared := oneOf(p, presharedKey, presharedKey, presharedKey, make([]byte, 32))
	p.note("response, right preshared key: %t", bytes.Equal(preshared, presharedKey))
	var m forBoth[[]byte]
	var s peerSession
	for i := range m {
		m[i], s.keys[i] = responseTo(p.initiations[i], deviceKey.PublicKey().Bytes(), peerKey, numberedKey(100+p.serial), preshared)
	}
	m = p.mutate(m)
	if accepted, _ := p.send("response", m); accepted {
		p.sessions, p.initiations = append(p.sessions, &s), forBoth[[]byte]{}
	}
}

func (p *player) initiate() {
	p.serial++
	static, ephemeral := oneOf(p, peerKey, peerKey, peerKey, peerKey, peerKey, numberedKey(4)), numberedKey(100+p.serial)
	timestamp := 10 + uint64(p.serial) - oneOf[uint64](p, 0, 0, 0, 1, 5)
	time.Sleep(oneOf(p, 21*time.Millisecond, 21*time.Millisecond, 21*time.Millisecond, 0, 19*time.Millisecond)) // the limit is 50 a second
	p.note("initiation at %s with timestamp %d, known key: %t", time.Now().Format("04:05.000"), timestamp, static == peerKey)
	message, chain := initiationTo(deviceKey.PublicKey().Bytes(), static, ephemeral, p.serial, timestamp)
	m := p.mutate(forBoth[[]byte]{message, message})
	if _, responses := p.send("initiation", m); responses[0] != nil {
		var s peerSession
		for i, r := range responses {
			s.keys[i] = keyFromResponse(r, chain, static, ephemeral, presharedKey)
		}
		p.sessions = append(p.sessions, &s)
	}
}

// wait lets keepalives go out and sessions expire. The devices repeat their initiations after random
// times, so these cannot be answered afterwards.
func (p *player) wait() {
	d := oneOf(p, time.Second, 6*time.Second, 11*time.Second, 29*time.Second, 119*time.Second, 179*time.Second)
	p.note("wait %v", d)
	p.forgetInitiations()
	time.Sleep(d)
}

// replay sends an earlier message without its mutation. It is new to the devices if it was mutated or held back.
func (p *player) replay() {
	if len(p.history) > 0 {
		back := p.choose(len(p.history))
		p.note("the message %d before the last", back)
		p.send("replay", p.history[len(p.history)-1-back])
	}
}

// transports sends a batch under the last three sessions.
func (p *player) transports() {
	var batch []forBoth[[]byte]
	for range 1 + p.choose(comparedBatch) {
		age := min(oneOf(p, 0, 0, 0, 0, 1, 2), len(p.sessions)-1)
		s := p.sessions[len(p.sessions)-1-age]
		counter, plain := p.counter(s), p.plaintext()
		p.note("session %d, counter %d, %d bytes: %.44x", len(p.sessions)-age, counter, len(plain), plain)
		m := p.mutate(forBoth[[]byte]{s.keys[0].transport(counter, plain), s.keys[1].transport(counter, plain)})
		if p.choose(8) < 7 {
			batch = append(batch, m)
		} else {
			p.note("held back")
		}
	}
	if len(batch) > 0 {
		p.send("transport", batch...)
	}
}

func (p *player) counter(s *peerSession) uint64 {
	const (
		window              = 8128                   // wireguard-go's replay/replay.go
		rejectAfterMessages = math.MaxUint64 - 1<<13 // paper, section 6.1
	)
	switch p.choose(16) {
	case 0, 1:
		return s.highest - min(s.highest, oneOf[uint64](p, 0, 1, 2, 64, window-1, window, window+1))
	case 2:
		s.highest += oneOf[uint64](p, 2, 63, 64, window, window+64, 1<<32)
	case 3:
		return rejectAfterMessages + oneOf[uint64](p, 0, 1, 1<<13)
	default:
		s.highest++
	}
	return s.highest
}

// plaintext is an IP packet whose source, version and length may be wrong, or a keepalive.
func (p *player) plaintext() []byte {
	from := netip.MustParseAddr(oneOf(p, "10.2.0.1", "10.2.255.255", "10.2.0.1", "fd02::1", "fd02::1", "10.2.3.1", "10.3.0.1", "fd02:0:3::1", "::ffff:10.2.0.1"))
	size := oneOf(p, 48, 64, 100, 333, 1420, 3000, 40, 0)
	length := size + oneOf(p, 0, 0, 0, 0, 0, 0, -1, -8, 1, 16, -size+19, -size+20, -size+40)
	if size == 0 {
		return nil
	}
	p.serial++
	b := ipPacket(from, from, size, length, p.serial)
	switch p.choose(16) {
	case 14:
		b[0] = byte(p.choose(256))
	case 15:
		b = b[:1+p.choose(40)]
	}
	if len(b) >= 6 && b[0]>>4 == 6 {
		b[4] &= 0x7f // wireguard-go adds the header to a length near 65,535 in 16 bits, and delivers a truncated packet
	}
	return b
}

// ipPacket has size bytes, and a header that says length.
func ipPacket(from, to netip.Addr, size, length int, serial uint32) []byte {
	b := make([]byte, size)
	if from.Is4() {
		b[0], b[9] = 0x45, 253 // a protocol for experiments, RFC 3692
		binary.BigEndian.PutUint16(b[2:], uint16(length))
		copy(b[12:], append(from.AsSlice(), to.AsSlice()...))
	} else {
		b[0], b[6] = 0x60, 253
		binary.BigEndian.PutUint16(b[4:], uint16(max(0, length-40)))
		copy(b[8:], append(from.AsSlice(), to.AsSlice()...))
	}
	binary.BigEndian.PutUint32(b[size-4:], serial)
	return b
}
