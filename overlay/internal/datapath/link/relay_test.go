package link

import (
	"bytes"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/identity/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/traversal/via"
)

// plenty is more than any test sends.
var plenty = RelayLimits{Rate: 1 << 30, Pairs: 16}

// hide makes two gateways reach each other through a third alone.
func hide(t testing.TB, a, relay, b *gateway) {
	t.Helper()
	introduce(t, a, relay)
	introduce(t, b, relay)
	introduce(t, a, b)
	for _, g := range []*gateway{a, b} {
		keys := record(relay.own)
		keys.Relays = true
		if err := g.SetPeer(keys); err != nil {
			t.Fatal(err)
		}
	}
	a.SetPath(b.own.ID, via.Relayed(relay.own.ID, b.own.ID))
	b.SetPath(a.own.ID, via.Relayed(relay.own.ID, a.own.ID))
}

func TestEverythingPassesARelay(t *testing.T) {
	for _, mode := range []string{"loopback", "memory"} {
		t.Run(mode, func(t *testing.T) {
			var n *memNet
			if mode == "memory" {
				n = newMemNet()
			}
			ga, relay, gb := newGateway(t, n, 1), newGateway(t, n, 2), newGateway(t, n, 3)
			for _, g := range []*gateway{ga, relay, gb} {
				g.run(t)
			}
			hide(t, ga, relay, gb)
			relay.Relay(&plenty)
			a, b := newWG(t, ga, false, gb), newWG(t, gb, false, ga)
			for range 3 {
				ping(t, a, b)
				ping(t, b, a)
			}
			way := via.Relayed(relay.own.ID, gb.own.ID).Name()
			if err := ga.SendProbe(gb.own.ID, via.Named(way), [16]byte{7}, ProbeSize); err != nil {
				t.Fatal(err)
			}
			testwait.True(t, "a reply", func() bool { return len(ga.gotReplies()) == 1 })
			want := gotReply{way, gb.own.ID, Probe{Challenge: [16]byte{7}, Boot: gb.own.Boot, WireGuard: public(gb.own.WireGuard)}}
			want.Probe.Time = ga.gotReplies()[0].Probe.Time // the real clock
			if diff := cmp.Diff(want, ga.gotReplies()[0], compareAddrs); diff != "" {
				t.Errorf("reply (-want +got):\n%s", diff)
			}
			if err := ga.SendGossip(gb.own.ID, []byte("news")); err != nil {
				t.Fatal(err)
			}
			testwait.True(t, "gossip", func() bool { return len(gb.gotGossip()) == 1 })
			if _, err := ga.StreamConn().WriteTo([]byte("stream"), netUDP(way)); err != nil {
				t.Fatal(err)
			}
			buf := make([]byte, 100)
			size, from, err := readWithin(gb.StreamConn(), buf)
			if err != nil || string(buf[:size]) != "stream" || netAddrPort(from) != via.Relayed(relay.own.ID, ga.own.ID).Name() {
				t.Errorf("stream: %q from %v, error %v", buf[:size], from, err)
			}
			carried := relay.RelayTraffic()
			if len(carried) != 2 || carried[0].From != ga.own.ID || carried[0].To != gb.own.ID || carried[0].Packets < 6 || carried[0].Bytes < 500 {
				t.Errorf("the relay says that it carried %+v", carried)
			}
		})
	}
}

// A relay holds keys of its own with both ends. It can drop packets and nothing else.
func TestHostileRelayCanOnlyDrop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newMemNet()
		a, relay, b, c := newGateway(t, n, 1), newGateway(t, n, 2), newGateway(t, n, 3), newGateway(t, n, 4)
		for _, g := range []*gateway{a, relay, b, c} {
			g.run(t)
		}
		hide(t, a, relay, b)
		hide(t, a, relay, c)
		relay.Relay(&plenty)
		if err := a.SendGossip(b.own.ID, []byte("for b")); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		sent := n.sentBy(relay.addr)
		last := bytes.Clone(sent[len(sent)-1].b)
		if got := b.gotGossip(); len(got) != 1 || got[0].B != "for b" {
			t.Fatalf("got %+v", got)
		}
		// The relay sends what it passed on again, under its own keys.
		again := func(to *gateway, change func(inner []byte) []byte) {
			inner := change(bytes.Clone(last[relayAt:]))
			d := append(make([]byte, relayAt), inner...)
			next, ok := relay.direct(to.own.ID)
			if !ok {
				t.Fatal("no way")
			}
			relay.address(new(envelopes), d, next, a.own.ID, to.own.ID)
			n.inject(relay.addr, to.addr, d)
			synctest.Wait()
		}
		same := func(b []byte) []byte { return b }
		for _, tt := range []struct {
			name   string
			to     *gateway
			change func([]byte) []byte
			count  func(Counters) uint64
		}{
			{"replays", b, same, func(c Counters) uint64 { return c.Replay }},
			{"redirects", c, same, func(c Counters) uint64 { return c.UnknownKey }},
			{"truncates", b, func(b []byte) []byte { return retag(b[:len(b)-1]) }, func(c Counters) uint64 { return c.Seal }},
			{"changes", b, func(b []byte) []byte { b[len(b)-1] ^= 1; return retag(b) }, func(c Counters) uint64 { return c.Seal }},
			{"wraps twice", b, func(b []byte) []byte { return bytes.Clone(last) }, func(c Counters) uint64 { return c.Format }},
		} {
			before := tt.count(tt.to.Counters())
			again(tt.to, tt.change)
			if after := tt.count(tt.to.Counters()); after != before+1 {
				t.Errorf("relay %s: counter %d, was %d", tt.name, after, before)
			}
		}
		n.inject(relay.addr, b.addr, last)
		synctest.Wait()
		if got := b.Counters().Replay; got != 2 {
			t.Errorf("the envelope again: %d replays counted, want 2", got)
		}
		if got := len(b.gotGossip()) + len(c.gotGossip()); got != 1 {
			t.Errorf("%d messages, want the first alone", got)
		}
	})
}

func TestOnlyWhoMayRelaysAndOnlyForItsSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newMemNet()
		a, relay, b := newGateway(t, n, 1), newGateway(t, n, 2), newGateway(t, n, 3)
		for _, g := range []*gateway{a, relay, b} {
			g.run(t)
		}
		hide(t, a, relay, b)
		send := func() {
			if err := a.SendGossip(b.own.ID, []byte("x")); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		send()
		if got := relay.Counters().RelayRefused; got != 1 || len(b.gotGossip()) != 0 {
			t.Errorf("a gateway that relays nothing refused %d, and passed on %d", got, len(b.gotGossip()))
		}
		relay.Relay(&plenty)
		if err := b.SetPeer(record(relay.own)); err != nil { // without the permission
			t.Fatal(err)
		}
		send()
		if got := b.Counters().RelayRefused; got != 1 || len(b.gotGossip()) != 0 {
			t.Errorf("from a gateway that may not relay: %d refused, %d taken", got, len(b.gotGossip()))
		}
		// In the name of somebody else.
		d := append(make([]byte, relayAt), "inner"...)
		next, _ := a.direct(relay.own.ID)
		a.address(new(envelopes), d, next, b.own.ID, b.own.ID)
		before := relay.Counters().Format
		n.inject(a.addr, relay.addr, d)
		synctest.Wait()
		if got := relay.Counters().Format; got != before+1 {
			t.Errorf("a foreign name: counter %d, was %d", got, before)
		}
	})
}

func TestRelayKeepsItsLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c forwarder
		c.limits = &RelayLimits{Rate: 1000, Pairs: 2}
		now, from := time.Now(), trust.GatewayID{1}
		var got []verdict
		for range 6 {
			got = append(got, c.admit(from, trust.GatewayID{2}, 50, now))
		}
		got = append(got, c.admit(trust.GatewayID{9}, trust.GatewayID{2}, 50, now))    // another sender has a rate of its own
		got = append(got, c.admit(from, trust.GatewayID{2}, 50, now.Add(time.Second))) // later again
		got = append(got, c.admit(from, trust.GatewayID{3}, 1, now.Add(time.Second)))
		got = append(got, c.admit(from, trust.GatewayID{4}, 1, now.Add(time.Second)))
		if want := []verdict{forwards, forwards, forwards, forwards, forwards, exceeded, forwards, forwards, forwards, exceeded}; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		if got := c.admit(from, trust.GatewayID{4}, 1, now.Add(time.Hour)); got != forwards {
			t.Errorf("after the others have been silent for long: %v", got)
		}
		if len(c.senders) != 1 {
			t.Errorf("%d senders are remembered, want 1", len(c.senders))
		}
	})
}
