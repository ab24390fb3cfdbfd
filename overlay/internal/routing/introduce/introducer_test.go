package introduce

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce/announcetest"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

var peerAddr = netip.MustParseAddrPort("192.0.2.9:17946")

// stub is port, prober, streams and listener. Every peer answers at peerAddr.
type stub struct {
	calls  *peerstest.Calls
	probed time.Time
}

func (s stub) LastProbed(trust.GatewayID) time.Time                     { return s.probed }
func (stub) ProxyError() error                                          { return nil }
func (stub) HasTLS() bool                                               { return true }
func (stub) ServeTLS(context.Context, net.Listener) error               { return nil }
func (stub) LocalPort() uint16                                          { return 17946 }
func (stub) ResetSources(func(netip.Addr) bool)                         {}
func (stub) TLSPath(netip.AddrPort) via.Path                            { return via.Path{} }
func (stub) NeedsTLS() bool                                             { return false }
func (stub) HoldsIdentity(trust.GatewayID, trust.BootID, via.Path) bool { return true }
func (stub) Interval(trust.GatewayID) time.Duration                     { return 25 * time.Second }
func (stub) IntroductionAnswered(context.Context, trust.GatewayID)      {}
func (s stub) PeerStarted()                                             { s.calls.Add("started") }

func (stub) Path(trust.GatewayID) (path.Path, bool) {
	return path.Path{Via: via.Direct(peerAddr), Alive: true}, true
}

func (s stub) Introduce(context.Context, via.Path) (trust.GatewayID, error) {
	s.calls.Add("dial")
	return trust.GatewayID{}, nil
}

func (stub) Enrol(context.Context, via.Path, []byte) ([]byte, error) { return nil, net.ErrClosed }

// newIntroducer returns the Introducer of a gateway that has one peer.
func newIntroducer(seeds ...netip.AddrPort) (*Introducer, *peerstest.Local, *statetest.Gateway) {
	l := peerstest.New()
	s, two := stub{l.Calls, time.Now()}, l.CA.Gateway("gw-two", "two", "10.2.0.0/16")
	l.Add(two.Record())
	i := New(Config{
		Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, Port: s, Prober: s, Streams: s, Listener: s, Boot: trust.BootID{3},
		Revocations: l.Revocations,
		Publisher:   announcetest.New(l, new(router.LANs), nil),
		Discovery: discovery.New(discovery.Config{
			Self: l.Self, Registry: l.Registry, Peers: l.Table, Port: s, Seeds: seeds, Host: statetest.Must(router.Open(router.Config{Virtual: true})),
			Revocations: l.Revocations,
		}),
	})
	l.Calls.Take()
	return i, l, two
}

func message(raw []byte) []byte {
	return statetest.Must(trust.Introduction{Record: raw, Boot: trust.BootID{7}}.Encode())
}

func TestPeerThatAnswersGetsNoIntroduction(t *testing.T) {
	seed := netip.MustParseAddrPort("192.0.2.1:17946")
	i, l, two := newIntroducer(seed, peerAddr)
	if got := i.unreachable(); !slices.Equal(got, []via.Path{via.Direct(seed), via.Direct(peerAddr)}) {
		t.Errorf("no peer answers: %v, want both seeds", got)
	}
	l.SetPath(two.ID, peerAddr.String(), true)
	if got := i.unreachable(); !slices.Equal(got, []via.Path{via.Direct(seed)}) {
		t.Errorf("one answers: %v, want %v", got, seed)
	}
	l.SetPath(two.ID, "198.51.100.9:1", false)
	if got := i.unreachable(); len(got) != 3 {
		t.Errorf("a peer went down at another endpoint: %v, want that endpoint and both seeds", got)
	}
}

func TestIntroductionIsAcceptedFromTheOwnerOfTheRecord(t *testing.T) {
	i, l, two := newIntroducer()
	from := netip.MustParseAddrPort("203.0.113.7:4000")
	id, err := i.Verify(two.Chain.Certificate.Identity, message(two.Record()), via.Direct(from))
	if err != nil || id != two.ID {
		t.Fatalf("got %v, %v", id, err)
	}
	l.Calls.Want(t, "introduction", "accepted two", "started", "introduced", "probe all")
	if _, source, _ := l.Table.EndpointsOf(two.ID); source != from {
		t.Errorf("source %v, want %v", source, from)
	}
}

func TestInvalidIntroductionsAreRefusedAndCounted(t *testing.T) {
	i, l, two := newIntroducer()
	three, revoked := l.CA.Gateway("gw-three", "three"), l.CA.Gateway("gw-four", "four")
	foreign := statetest.NewCA().Gateway("gw-five", "five")
	if err := l.Revocations.Merge([][]byte{l.CA.Revoke(revoked, time.Now().AddDate(0, 2, 0))}); err != nil {
		t.Fatal(err)
	}
	l.Calls.Take()
	for reason, row := range map[string]struct {
		sender  *statetest.Gateway
		message []byte
	}{
		"format":   {two, []byte("hello")},
		"record":   {foreign, message(foreign.Record())},
		"identity": {two, message(three.Record())},
		"revoked":  {revoked, message(revoked.Record())},
		"self":     {l.Gateway, i.Message()},
	} {
		_, err := i.Verify(row.sender.Chain.Certificate.Identity, row.message, via.Direct(peerAddr))
		if n := l.Report.Counters()["introduction."+reason]; err == nil || n != 1 {
			t.Errorf("%s: error %v, counter %d", reason, err, n)
		}
		l.Calls.Want(t, reason)
	}
}

func TestOnlyAnotherMachineWithTheOwnKeysCountsAsAClone(t *testing.T) {
	i, l, two := newIntroducer()
	own, from := l.Self.Certificate().Identity, via.Direct(peerAddr)
	_, _ = i.Verify(own, i.Message(), from)
	_, _ = i.Verify(two.Chain.Certificate.Identity, message(i.cfg.Publisher.Own().Raw), from)
	if calls := i.followClone(); calls != nil {
		t.Errorf("this process, or a peer with its record, counts as a clone at %v", calls)
	}
	if _, err := i.Verify(own, message(i.cfg.Publisher.Own().Raw), from); err == nil || !slices.Equal(i.followClone(), []via.Path{from}) {
		t.Errorf("another boot ID: error %v, calls %v", err, i.followClone())
	}
}

func TestCallsEndWithAnAnswerOrAfterAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c calls
		silent := via.Direct(netip.MustParseAddrPort("192.0.2.1:17946"))
		c.add([]via.Path{silent, via.Direct(peerAddr)}, nil)
		time.Sleep(59 * time.Minute) // virtual
		if got := c.due(func(a netip.AddrPort) bool { return a == peerAddr }); !slices.Equal(got, []via.Path{silent}) {
			t.Errorf("within the hour: %v, want %v", got, silent)
		}
		time.Sleep(2 * time.Minute) // virtual
		if got := c.due(func(netip.AddrPort) bool { return false }); got != nil {
			t.Errorf("after the hour: %v", got)
		}
	})
}

func TestOnlyAPeerThatSendsNoProbesIsIntroducedToAgain(t *testing.T) {
	i, l, two := newIntroducer()
	probed := i.cfg.Port.LastProbed(two.ID)
	if got := i.oneWayDue(probed.Add(time.Second)); len(got)+len(i.oneWay) != 0 {
		t.Errorf("a peer that sends probes: %v", got)
	}
	now := probed.Add(time.Minute)
	if got := i.oneWayDue(now); len(got) != 0 {
		t.Errorf("at once: %v, want a delay", got)
	}
	var times []time.Duration
	for s := time.Duration(0); s < 5*time.Minute; s += time.Second {
		if got := i.oneWayDue(now.Add(s)); len(got) > 0 {
			times = append(times, s)
		}
	}
	if len(times) < 4 || len(times) > 8 || times[0] != oneWayAfter || times[1]-times[0] != minOneWayPause {
		t.Errorf("introductions after %v, want the first after %v, the next %v later, then fewer", times, oneWayAfter, minOneWayPause)
	}
	i.reintroduce(t.Context(), via.Direct(peerAddr))
	l.Calls.Want(t, "introduction", "dial")
}

func TestIntroductionsToAMeteredPeerThatAnswersEndAfterThreeRounds(t *testing.T) {
	i, l, two := newIntroducer()
	l.Add(two.Record(func(r *record.Record) { r.Capabilities = record.Metered }))
	l.SetPath(two.ID, peerAddr.String(), true)
	var metered meteredRounds
	rounds := 0
	for wait := minPause; wait < maxPause; wait *= 2 {
		rounds += len(metered.filter(i, wait, []via.Path{via.Direct(peerAddr)}))
	}
	if rounds != 3 {
		t.Errorf("%d rounds, want 3", rounds)
	}
}

func TestRefusedPrivateAddressOfARelayIsReported(t *testing.T) {
	private := netip.MustParseAddrPort("10.4.0.1:17946")
	for name, row := range map[string]struct {
		endpoints, seeds []netip.AddrPort
		alive            bool
		want             string
	}{
		"its only address":    {endpoints: []netip.AddrPort{private}, want: "warning"},
		"beside a public one": {endpoints: []netip.AddrPort{private, peerAddr}, want: "note"},
		"a seed":              {endpoints: []netip.AddrPort{private}, seeds: []netip.AddrPort{private}},
		"the relay answers":   {endpoints: []netip.AddrPort{private}, alive: true},
	} {
		i, l, two := newIntroducer(row.seeds...)
		r := l.Add(two.Record(func(r *record.Record) { r.Endpoints, r.TLS, r.Capabilities = row.endpoints, 443, record.Relays }))
		r.Chain.Certificate.Permissions |= trust.MayRelay
		l.SetPath(r.ID, peerAddr.String(), row.alive)
		got := ""
		for _, f := range i.refusedAddresses() {
			if got = "warning"; f.Note {
				got = "note"
			}
			if !strings.Contains(f.Cause, "10.4.0.1") || !strings.Contains(f.Fix, "seeds:") {
				t.Errorf("%s: %v", name, f)
			}
		}
		if got != row.want {
			t.Errorf("%s: got %q, want %q", name, got, row.want)
		}
	}
}

// answering is a transport at which a dial succeeds, or else times out.
type answering struct {
	stub
	succeeds bool
}

func (a answering) Introduce(ctx context.Context, to via.Path) (trust.GatewayID, error) {
	id, _ := a.stub.Introduce(ctx, to)
	if !a.succeeds {
		<-ctx.Done()
	}
	return id, ctx.Err()
}

func TestGatewayThatStartsSlowlyDialsSeedsOnlyUntilOneAnswers(t *testing.T) {
	for _, c := range []struct {
		took     time.Duration
		succeeds bool
		dials    int
	}{{time.Second, true, 3}, {3 * time.Second, true, 1}, {3 * time.Second, false, 3}} {
		synctest.Test(t, func(t *testing.T) {
			i, l, _ := newIntroducer(peerAddr, netip.MustParseAddrPort("192.0.2.1:17946"), netip.MustParseAddrPort("192.0.2.2:17946"))
			i.cfg.Streams, i.cfg.Control = answering{stub{calls: l.Calls}, c.succeeds}, budget.New()
			i.cfg.Control.Started(c.took)
			i.introduceAll(t.Context(), i.unreachable())
			if got := len(l.Calls.Take()); got != c.dials {
				t.Errorf("%+v: %d dials", c, got)
			}
		})
	}
}

func TestDialsStayBoundedWhenAnOverloadEndsDuringARound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var seeds []netip.AddrPort
		for n := range uint16(4 * maxConcurrent) {
			seeds = append(seeds, netip.AddrPortFrom(peerAddr.Addr(), 1+n))
		}
		i, l, _ := newIntroducer(seeds...)
		i.cfg.Streams, i.cfg.Control = answering{stub{calls: l.Calls}, false}, budget.New()
		i.cfg.Control.Stalled()
		go i.introduceAll(t.Context(), i.unreachable())
		for dialled := 0; dialled < len(seeds); {
			time.Sleep(time.Second)
			synctest.Wait()
			n := len(l.Calls.Take())
			if n > maxConcurrent {
				t.Fatalf("%d dials began within a second", n)
			}
			dialled += n
		}
	})
}
