package overlay

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// newRoster is one that knows a single other gateway.
func newRoster(t *testing.T) (*roster, *member, *notes) {
	t.Helper()
	o, n := newOffice(t), new(notes)
	two := o.newMember("two", "10.2.0.0/16")
	g := o.registry(new(notes))
	r := o.roster(g, n)
	r.set(o.mustOffer(g, two.record()))
	n.want(t, "new gateway", "port: keys", "listed")
	return r, two, n
}

func TestGatewayThatIsReachedAndLostAndBack(t *testing.T) {
	r, two, n := newRoster(t)
	if !r.missesSomebody() {
		t.Error("nobody is missed, and nobody answers")
	}
	r.pathChanged(two.id, pathTo("192.0.2.9:17946", true), true)
	n.want(t, "first answer", "changed", "port: path 192.0.2.9:17946", "up", "met", "changed")
	if !r.answers(two.id) || r.missesSomebody() || !r.isProven(netip.MustParseAddrPort("192.0.2.9:17946")) {
		t.Error("a gateway that answers does not count as such")
	}
	r.pathChanged(two.id, pathTo("192.0.2.9:17946", false), true)
	n.want(t, "silence", "changed", "port: path 192.0.2.9:17946", "down", "changed")
	if answering, silent := r.lastSeen(); len(answering) != 0 || len(silent) != 1 {
		t.Errorf("last seen: %v answer, %v do not, want the one among the latter", answering, silent)
	}
	r.pathChanged(two.id, pathTo("198.51.100.9:1000", true), true)
	n.want(t, "back elsewhere", "changed", "port: path 198.51.100.9:1000", "up", "changed")

	if err := r.save(); err != nil {
		t.Fatal(err)
	}
	again := two.office.roster(r.registry, new(notes))
	if got := again.saved[two.id]; got != netip.MustParseAddrPort("198.51.100.9:1000") {
		t.Errorf("after a restart the gateway was last at %v", got)
	}
}

func TestOnlyAKeyThatWasProvenIsForTheDevice(t *testing.T) {
	r, two, n := newRoster(t)
	r.pathChanged(two.id, pathTo("192.0.2.9:17946", true), true)
	known, _ := r.registry.book.Get(two.id)
	key := func() standing { return r.standings([]*record.Record{known}, nil)[0] }
	if key().proven {
		t.Error("key counts before its private half was shown")
	}
	*n = nil
	r.keyProven(two.id, known.WireGuard)
	n.want(t, "key shown", "changed")
	r.keyProven(two.id, known.WireGuard)
	n.want(t, "the same again")
	if s := key(); !s.proven || s.key != known.WireGuard {
		t.Errorf("after the proof: %+v", s)
	}
}

func TestRestartOfAGatewayIsToldOnce(t *testing.T) {
	r, two, n := newRoster(t)
	if !r.bootSeen(two.id, trust.BootID{1}) || r.bootSeen(two.id, trust.BootID{1}) {
		t.Error("first start: want it to be new once")
	}
	n.want(t, "first start")
	r.peers[two.id].wg = trust.ExchangeKey{5}
	r.bootSeen(two.id, trust.BootID{2})
	n.want(t, "second start", "restarted", "asked soon")
	if r.bootSeen(GatewayID{9}, trust.BootID{1}) {
		t.Error("start of somebody who is not known")
	}
}

func TestGatewayThatLeavesIsForgottenByAll(t *testing.T) {
	r, two, n := newRoster(t)
	r.set(two.office.mustOffer(r.registry, two.record(func(r *record.Record) { r.Left, r.Endpoints = true, nil })))
	n.want(t, "leave", "removed", "removed", "gone", "changed")
	r.pathChanged(two.id, pathTo("192.0.2.9:17946", true), true)
	n.want(t, "answer of one that left")
	if r.knows(two.id) {
		t.Error("it is known still")
	}
}

func TestPlannedStopIsAWarningUntilTheGatewayIsBack(t *testing.T) {
	r, two, n := newRoster(t)
	r.stopped(two.id)
	n.want(t, "farewell", "asked")
	if got := r.report(map[string]uint64{}); len(got) != 1 {
		t.Errorf("warnings %q, want one", got)
	}
	r.back(two.id)
	if got := r.report(map[string]uint64{}); len(got) != 0 {
		t.Errorf("warnings %q, want none", got)
	}
}
