package overlay

import (
	"context"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

func newIntroducer(r *roster, n *notes) *introducer {
	return &introducer{
		board: r.board, self: r.self, registry: r.registry, roster: r, boot: trust.BootID{3},
		ways:    func(to []netip.AddrPort) []netip.AddrPort { return to },
		started: n.note("started"),
	}
}

func TestWhoAnswersIsNotIntroducedToAgain(t *testing.T) {
	r, two, n := newRoster(t)
	i := newIntroducer(r, n)
	seed, at := netip.MustParseAddrPort("192.0.2.1:17946"), netip.MustParseAddrPort("192.0.2.9:17946")
	i.seeds = func() []netip.AddrPort { return []netip.AddrPort{seed, at} }
	if got := i.missing(); !slices.Equal(got, []netip.AddrPort{seed, at}) {
		t.Errorf("nobody answers: %v, want both seeds", got)
	}
	r.pathChanged(two.id, pathTo(at.String(), true), true)
	if got := i.missing(); !slices.Equal(got, []netip.AddrPort{seed}) {
		t.Errorf("one answers: %v, want %v", got, seed)
	}
	r.pathChanged(two.id, pathTo("198.51.100.9:1", false), true)
	if got := i.missing(); len(got) != 3 {
		t.Errorf("a gateway fell silent elsewhere: %v, want that place and both seeds", got)
	}
}

func TestGreetingIsBelievedFromWhomItIsOf(t *testing.T) {
	r, two, n := newRoster(t)
	i, from := newIntroducer(r, n), netip.MustParseAddrPort("203.0.113.7:4000")
	three := two.office.newMember("three", "10.3.0.0/16")
	greeting := func(raw []byte) []byte {
		b, err := trust.Introduction{Record: raw, Boot: trust.BootID{7}}.Encode()
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	r.registry.accepted = r.set
	if _, err := i.greeted(two.chain.Certificate.Identity, greeting(three.record()), via.Direct(from)); err == nil {
		t.Error("a gateway introduced itself with the record of another one")
	}
	n.want(t, "foreign record")
	id, err := i.greeted(three.chain.Certificate.Identity, greeting(three.record()), via.Direct(from))
	if err != nil || id != three.id {
		t.Fatalf("own record: %v, %v", id, err)
	}
	n.want(t, "own record", "port: keys", "listed", "started", "listed", "asked soon")
	if r.peers[three.id].seen != from {
		t.Errorf("it came from %v, want %v", r.peers[three.id].seen, from)
	}

	own := &member{office: two.office, keys: r.self.keys, chain: *r.self.current.Load()}
	i.own = func() *record.Record { return &record.Record{Raw: own.record()} }
	if _, err := i.greeted(own.chain.Certificate.Identity, i.greeting(), via.Direct(from)); err == nil {
		t.Error("this gateway was introduced to itself")
	}
}

// reached answers at one address.
type reached netip.AddrPort

func (r reached) Path(GatewayID) (path.Path, bool) {
	return path.Path{Way: via.Direct(netip.AddrPort(r)), Alive: true}, true
}
func (r reached) Interval(GatewayID) time.Duration { return 25 * time.Second }

func TestOnlyAPeerThatDoesNotAskIsKnockedAt(t *testing.T) {
	r, two, n := newRoster(t)
	asked := time.Now()
	at := netip.MustParseAddrPort("192.0.2.9:17946")
	k := &knocker{
		board: r.board, registry: r.registry, prober: reached(at), asked: func(GatewayID) time.Time { return asked },
		dial:   func(context.Context, via.Way) (GatewayID, error) { n.add("knock"); return two.id, nil },
		knocks: make(map[GatewayID]*knock),
	}
	now := asked.Add(time.Second)
	if got := k.deaf(now); len(got)+len(k.knocks) != 0 {
		t.Errorf("a peer that asks: %v", got)
	}
	now = asked.Add(time.Minute)
	if got := k.deaf(now); len(got) != 0 {
		t.Errorf("at once: %v, want some patience", got)
	}
	var times []time.Duration
	for s := time.Duration(0); s < 5*time.Minute; s += time.Second {
		if got := k.deaf(now.Add(s)); len(got) > 0 {
			times = append(times, s)
		}
	}
	if len(times) < 4 || len(times) > 8 || times[0] != knockAfter || times[1]-times[0] != firstKnockPause {
		t.Errorf("knocks after %v, want the first after %v, the next %v later, then fewer", times, knockAfter, firstKnockPause)
	}
	k.knock(t.Context(), via.Direct(at))
	n.want(t, "knock", "knock")
}
