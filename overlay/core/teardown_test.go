package core_test

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// program joins a permanent member, an ephemeral member or a leaf.
func (w *leafMesh) program(kind int) *node {
	request := core.TicketRequest{Site: fmt.Sprint("program", w.hosts), Ephemeral: kind == 1, Leaf: kind == 2}
	n := w.join(w.newTicket(request))
	time.Sleep(6 * time.Second)
	return n
}

// bothDirections returns the ends at peer of a connection that peer has opened, and of one that the program has opened.
func (w *leafMesh) bothDirections(peer, program *node) []net.Conn {
	listener, err := peer.Listen("tcp", ":0")
	w.must(err)
	defer listener.Close()
	_, err = program.DialContext(w.t.Context(), "tcp", listener.Addr().String())
	w.must(err)
	inbound, err := listener.Accept()
	w.must(err)
	return []net.Conn{peer.dial(program.name()), inbound}
}

// Each seed draws the kinds of both members, what happens to the program, and when. The connections must end within a
// minute if the program's run has ended, and must stay in every other case.
func TestConnectionsEndExactlyWithTheRunOfTheirProgram(t *testing.T) {
	testwait.Slow(t)
	events := []struct {
		name string
		ends bool
		do   func(w *leafMesh, peer, program *node)
	}{
		{"death", true, func(_ *leafMesh, _, program *node) { program.crash() }},
		{"restart", true, func(_ *leafMesh, _, program *node) { program.crash(); program.start() }},
		{"removal", true, func(w *leafMesh, _, program *node) {
			program.host.Crash()
			_, err := w.issuer().Remove(program.Self().Site)
			w.must(err)
		}},
		{"outage of the program", false, func(w *leafMesh, _, program *node) {
			w.network.Partition([]netip.Addr{program.host.Addr()})
			time.Sleep(40 * time.Second)
			w.network.Heal()
		}},
		{"outage of the peer", false, func(w *leafMesh, peer, _ *node) { // the peer has no proof of its own uplink
			w.network.Partition([]netip.Addr{peer.host.Addr()})
			time.Sleep(90 * time.Second)
		}},
		{"outage between the two", false, func(w *leafMesh, peer, program *node) {
			w.network.Cut(peer.host.Addr(), program.host.Addr())
			time.Sleep(90 * time.Second)
			w.network.Mend(peer.host.Addr(), program.host.Addr())
		}},
	}
	for seed := range 3 * len(events) {
		event, kind := events[seed/3], seed%3
		t.Run(fmt.Sprint(event.name, " ", kind), func(t *testing.T) {
			random := rand.New(rand.NewPCG(uint64(seed), 0))
			withLeaves(t, 1, func(t *testing.T, w *leafMesh) {
				peer, program := w.program(random.IntN(3)), w.program(kind)
				conns := w.bothDirections(peer, program)
				time.Sleep(time.Duration(random.Int64N(int64(30 * time.Second))))
				began := time.Now()
				event.do(w, peer, program)
				if event.ends {
					time.Sleep(time.Until(began.Add(58 * time.Second)))
				} else {
					time.Sleep(30 * time.Second)
				}
				for _, c := range conns {
					if got := ended(c); got != event.ends {
						t.Errorf("the connection to %v has ended: %v, want %v", c.RemoteAddr(), got, event.ends)
					}
				}
			})
		})
	}
}

// In a mesh of two, no member can confirm a death.
func TestWriterToADeadMemberFailsWithinAMinute(t *testing.T) {
	for _, tc := range []struct {
		name           string
		idle, outage   time.Duration // before the write, and of the other member
		accepted, ends bool
	}{
		{name: "at once", outage: time.Hour, ends: true},
		{name: "on an accepted connection", outage: time.Hour, accepted: true, ends: true},
		{name: "after a pause", idle: 95 * time.Second, outage: time.Hour, ends: true},
		{name: "in an outage of 40 s", outage: 40 * time.Second},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withLeaves(t, 1, func(t *testing.T, w *leafMesh) {
				other := w.program(0)
				conns := w.bothDirections(w.gateways[0], other)
				if tc.accepted {
					slices.Reverse(conns)
				}
				writer, reader := conns[0], conns[1]
				w.must(writer.SetDeadline(time.Time{}))
				time.Sleep(time.Second)
				w.network.Partition([]netip.Addr{other.host.Addr()})
				defer time.AfterFunc(tc.outage, w.network.Heal).Stop()
				time.Sleep(tc.idle)

				var err error
				for began := time.Now(); err == nil && time.Since(began) < time.Minute; time.Sleep(time.Second) {
					_, err = writer.Write([]byte{1})
				}
				if (err != nil) != tc.ends {
					t.Errorf("after a minute, the writer has the error %v", err)
				}
				if tc.idle == 0 && ended(reader) {
					t.Error("a connection without unacknowledged data has ended")
				}
			})
		})
	}
}
