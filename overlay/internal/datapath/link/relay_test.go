package link

import (
	"bytes"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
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

// address writes the header of a relayed datagram as the sender of a leg does.
func address(sender *gateway, d []byte, l leg, from, to *gateway) {
	copy(d[relayFromAt:], from.own.ID[:])
	copy(d[relayToAt:], to.own.ID[:])
	sender.seal(new(relayBatch), d, l)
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
			relay.SetRelayLimits(&plenty)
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
		relay.SetRelayLimits(&plenty)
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
			next, ok := relay.directLeg(to.own.ID)
			if !ok {
				t.Fatal("no way")
			}
			address(relay, d, next, a, to)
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
		relay.SetRelayLimits(&plenty)
		if err := b.SetPeer(record(relay.own)); err != nil { // without the permission
			t.Fatal(err)
		}
		send()
		if got := b.Counters().RelayRefused; got != 1 || len(b.gotGossip()) != 0 {
			t.Errorf("from a gateway that may not relay: %d refused, %d taken", got, len(b.gotGossip()))
		}
		// In the name of somebody else.
		d := append(make([]byte, relayAt), "inner"...)
		next, _ := a.directLeg(relay.own.ID)
		address(a, d, next, b, b)
		before := relay.Counters().Format
		n.inject(a.addr, relay.addr, d)
		synctest.Wait()
		if got := relay.Counters().Format; got != before+1 {
			t.Errorf("a foreign name: counter %d, was %d", got, before)
		}
	})
}

func TestRelayWithoutTheRoleRefusesOtherOrganisations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newMemNet()
		a, relay, b := newGateway(t, n, 1), newGateway(t, n, 2), newGateway(t, n, 3)
		for _, g := range []*gateway{a, relay, b} {
			g.run(t)
		}
		hide(t, a, relay, b)
		limits := plenty
		limits.OwnOrganisation = true
		relay.SetRelayLimits(&limits)
		for _, foreign := range []*gateway{nil, a, b} {
			for _, g := range []*gateway{a, b} {
				keys := record(g.own)
				keys.Foreign = g == foreign
				if err := relay.SetPeer(keys); err != nil {
					t.Fatal(err)
				}
			}
			if err := a.SendGossip(b.own.ID, []byte("x")); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		if refused := relay.Counters().RelayRefused; refused != 2 || len(b.gotGossip()) != 1 {
			t.Errorf("%d datagrams were refused and %d relayed, want 2 and 1", refused, len(b.gotGossip()))
		}
	})
}

func TestRelayKeepsItsLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newGateway(t, newMemNet(), 1)
		p.SetRelayLimits(&RelayLimits{Rate: 1000, Pairs: 2})
		const forwards, exceeded = true, false
		admit := func(from, to trust.GatewayID, size int, now time.Time) bool {
			return p.admitRelayed(from, to, false, size, now) != nil
		}
		now, from := time.Now(), trust.GatewayID{1}
		var got []bool
		for range 6 {
			got = append(got, admit(from, trust.GatewayID{2}, 50, now))
		}
		got = append(got, admit(trust.GatewayID{9}, trust.GatewayID{2}, 50, now))    // another sender has a rate of its own
		got = append(got, admit(from, trust.GatewayID{2}, 50, now.Add(time.Second))) // later again
		got = append(got, admit(from, trust.GatewayID{3}, 1, now.Add(time.Second)))
		got = append(got, admit(from, trust.GatewayID{4}, 1, now.Add(time.Second)))
		if want := []bool{forwards, forwards, forwards, forwards, forwards, exceeded, forwards, forwards, forwards, exceeded}; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		if got := admit(from, trust.GatewayID{4}, 1, now.Add(time.Hour)); got != forwards {
			t.Errorf("after the others have been silent for long: %v", got)
		}
		if len(p.forwarder.senders) != 1 {
			t.Errorf("%d senders are remembered, want 1", len(p.forwarder.senders))
		}
	})
}

// transport returns what looks like a transport message of WireGuard.
func transport(size int) []byte {
	return append([]byte{typeTransport, 0, 0, 0}, bytes.Repeat([]byte{1}, size-4)...)
}

func TestSealOfRelayedDataCoversAllButThePayload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newMemNet()
		a, relay, b := newGateway(t, n, 1), newGateway(t, n, 2), newGateway(t, n, 3)
		for _, g := range []*gateway{a, relay, b} {
			g.run(t)
		}
		hide(t, a, relay, b)
		relay.SetRelayLimits(&plenty)
		keys := record(relay.own)
		keys.Relays = true
		if err := a.SetPeer(keys); err != nil {
			t.Fatal(err)
		}
		next, _ := a.directLeg(relay.own.ID)
		sealed := func(inner []byte) []byte {
			d := append(make([]byte, relayAt), inner...)
			address(a, d, next, a, b)
			return d
		}
		relays := func(d []byte) bool {
			before := relay.Counters().Relayed
			n.inject(a.addr, relay.addr, slices.Clone(d))
			synctest.Wait()
			return relay.Counters().Relayed > before
		}
		d := sealed(transport(100))
		if !relay.ofMesh(d) || !relays(d) || relays(d) {
			t.Error("want a datagram to admit a TLS connection, and to be relayed exactly once")
		}
		if sent := n.sentBy(relay.addr); d[0] != typeRelayData || sent[len(sent)-1].b[0] != typeRelayData || b.Counters().NoDevice != 1 {
			t.Errorf("the legs have the types %#x and %#x; the receiver has %+v", d[0], sent[len(sent)-1].b[0], b.Counters())
		}
		for i := range d {
			changed := sealed(transport(100))
			changed[i] ^= 2
			if payload := i >= relayAt+transportHeader && i < len(d)-transportTag; relay.ofMesh(changed) != payload || relays(changed) != payload {
				t.Errorf("byte %d is changed: want relayed to be %v", i, payload)
			}
		}
		if relays(slices.Insert(sealed(transport(100)), relayAt+50, 1)) {
			t.Error("a datagram that was made longer is relayed")
		}
		if d := sealed([]byte("gossip, a probe or a handshake, which nothing else has authenticated")); d[0] != typeRelay {
			t.Errorf("a control datagram has the type %#x", d[0])
		} else if d[0] = typeRelayData; relays(d) {
			t.Error("a control datagram is relayed as data")
		}
	})
}

func TestRelaySharesItsUploadBetweenPairs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newMemNet()
		greedy, modest, relay, to := newGateway(t, n, 1), newGateway(t, n, 2), newGateway(t, n, 3), newGateway(t, n, 4)
		for _, g := range []*gateway{greedy, modest, relay, to} {
			g.run(t)
		}
		hide(t, greedy, relay, to)
		hide(t, modest, relay, to)
		relay.SetRelayLimits(&plenty)
		const ticks, size = 500, 1000
		relay.egress.SetRate(int64(2 * 500 * 8 * (size + relayAt + overheadV6))) // two datagrams for each tick
		for range ticks {
			for g, count := range map[*gateway]int{greedy: 8, modest: 1} {
				if _, err := g.bind.SendBatch(slices.Repeat([][]byte{transport(size)}, count), g.peer(to.own.ID).endpoint, 0); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(2 * time.Millisecond)
		}
		from := make(map[trust.GatewayID]int)
		for _, d := range n.sentBy(relay.addr) {
			if isData(d.b) {
				from[trust.GatewayID(d.b[relayFromAt:])]++
			}
		}
		if got := []int{from[greedy.own.ID], from[modest.own.ID]}; slices.Min(got) < ticks-10 || slices.Max(got) > ticks+10 {
			t.Errorf("the senders got %v datagrams through, want %d each", got, ticks)
		}
	})
}
