package overlay

import (
	"context"
	"errors"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/wgdev"
)

// brokenHost refuses what it is asked for while err is not nil.
type brokenHost struct {
	quietHost
	got hostState
	err error
}

func (h *brokenHost) apply(_ context.Context, want hostState) error { h.got = want; return h.err }

// newControl is that of the issuing gateway, which knows a member that it has not
// reached, without a host that matters.
func newControl(t *testing.T) (*control, *member, *brokenHost) {
	t.Helper()
	r, two, n := newRoster(t)
	r.set(two.office.mustOffer(r.registry, two.record(func(r *record.Record) {
		r.Routes, r.Capabilities = []record.Route{{Prefix: netip.MustParsePrefix("10.2.0.0/16")}}, record.CarriesData
	})))
	p, err := openPublisher(r.registry, Config{})
	if err != nil {
		t.Fatal(err)
	}
	device, err := wgdev.Open(wgdev.Config{Kind: wgdev.None, MTU: DefaultMTU})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = device.Close() })
	h := new(brokenHost)
	c := &control{
		board: r.board, self: r.self, registry: r.registry, roster: r, publisher: p, lans: new(lanWatch), device: device, host: h,
		where: &whereabouts{self: r.self, names: newNames(r.board, Config{})}, dirty: make(chan struct{}, 1),
		guard: func([]GatewayID) {}, pace: newPace(),
		path:  func(GatewayID) (path.Path, bool) { return path.Path{}, false },
		watch: func([]GatewayID) {}, done: func(engine.Desired) { n.add("done") },
	}
	return c, two, h
}

func TestOnlyAProvenGatewayIsPutIntoEffect(t *testing.T) {
	c, two, h := newControl(t)
	prefix := netip.MustParsePrefix("10.2.0.0/16")
	if err := c.apply(t.Context()); err != nil {
		t.Fatal(err)
	}
	if c.knows(two.id) || len(c.device.Peers()) != 0 || len(h.got.routes) != 0 {
		t.Errorf("before it answered: device has %v, host %v", c.device.Peers(), h.got.routes)
	}
	events := c.events.watch(t.Context())
	r, _ := c.registry.book.Get(two.id)
	c.roster.pathChanged(two.id, pathTo("192.0.2.9:17946", true), true)
	c.roster.keyProven(two.id, r.WireGuard)
	if err := c.apply(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := c.carried(); !c.knows(two.id) || len(got) != 1 || got[0] != prefix {
		t.Errorf("after it answered: routes %v, want %v", got, prefix)
	}
	seen := make(map[EventKind]int)
	for len(events) > 0 {
		seen[(<-events).Kind]++
	}
	if seen[EventRouteAdded] != 1 {
		t.Errorf("events %v, want one of a new route", seen)
	}

	c.setAccept([]netip.Prefix{netip.MustParsePrefix("192.168.0.0/16")})
	if err := c.apply(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := c.carried(); len(got) != 0 {
		t.Errorf("routes that the operator does not accept: %v", got)
	}
}

func TestEndOfAPathThatNobodyMissesWaitsForTheFirstPacketOrAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, two, _ := newControl(t)
		var applied atomic.Bool
		c.done = func(engine.Desired) { applied.Store(true) }
		c.roster.changed, c.roster.faded = func() { wake(c.dirty) }, c.pace.putOff
		go func() { _ = c.run(t.Context()) }() // ends with the test, without an error
		after := func(what string, wait time.Duration, want bool) {
			t.Helper()
			time.Sleep(wait) // virtual
			if got := applied.Swap(false); got != want {
				t.Errorf("%s: applied %v, want %v", what, got, want)
			}
		}
		dies := func(unmissed bool) {
			c.roster.pathChanged(two.id, pathTo("192.0.2.9:17946", true), true)
			after("it answers", time.Second, true)
			dead := pathTo("192.0.2.9:17946", false)
			dead.Unmissed = unmissed
			c.roster.pathChanged(two.id, dead, true)
		}
		dies(false)
		after("one that is missed", 2*settle, true)
		dies(true)
		after("one that is not", putOffFor-time.Second, false)
		after("a while later", 2*time.Second, true)
		dies(true)
		after("before a packet", time.Second, false)
		c.used(two.id)
		after("after a packet", 2*settle, true)
		c.used(two.id)
		after("after another one", putOffFor+time.Second, false)
	})
}

func TestHostThatRefusesIsAnErrorAndLosesNothing(t *testing.T) {
	c, _, h := newControl(t)
	h.err = errors.New("no room")
	if err := c.apply(t.Context()); !errors.Is(err, h.err) {
		t.Errorf("got %v, want %v", err, h.err)
	}
	if c.applied.Load() == nil {
		t.Error("what the device has is not known")
	}
	h.err = nil
	if err := c.applyFirst(t.Context()); err != nil {
		t.Error(err)
	}
}
