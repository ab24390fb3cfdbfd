package acl

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/membership"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

type listener struct{ calls *peerstest.Calls }

func (l listener) PolicyChanged() { l.calls.Add("changed") }

// enforcing is a host with an intact firewall.
type enforcing struct{}

func (enforcing) CountHits() error  { return nil }
func (enforcing) Unenforced() error { return nil }

// grants is a Reconciler that routes every granted prefix.
type grants struct{ l *peerstest.Local }

func (grants) Trigger() {}

func (grants) ForwardsPort(policy.Flow) (bool, error) { return false, nil }

func (grants) BehindHostTunnel(netip.Addr) bool { return false }

func (g grants) Member() policy.Member { return g.l.Policies.PolicyMember(g.Site().Self) }

func (g grants) Site() *site.Model {
	return &site.Model{Self: site.Member{ID: g.l.Self.ID, Placement: site.Placement{Site: site.Of(g.l.Self.Chain())}, Overlay: g.l.Self.Overlay, Granted: g.l.Self.Granted(),
		Attached: []record.Attached{{Prefix: netip.MustParsePrefix("10.1.66.7/32")}}}}
}

func (g grants) Owner(addr netip.Addr) (trust.GatewayID, bool) {
	for _, r := range g.l.Registry.All() {
		if slices.ContainsFunc(r.Chain.Certificate.Prefixes(), func(p netip.Prefix) bool { return p.Contains(addr) }) {
			return r.ID, true
		}
	}
	return trust.GatewayID{}, false
}

// newService returns the service of a gateway that is no issuer and answers peerapi.OpPolicy and OpPingable.
func newService(t *testing.T, l *peerstest.Local, network peerapitest.Network) (s *Service, _ *peerstest.Calls) {
	calls := new(peerstest.Calls)
	api := network.Add(t.Context(), l.Self, l.Report, func(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
		if req.Op == peerapi.OpPingable {
			return s.HandlePingable(ctx, from, req, resp)
		}
		return s.HandlePolicy(ctx, from, req, resp)
	})
	members, err := membership.Open(membership.Config{
		Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, API: api,
		Revocations: l.Revocations, Signers: l.Signers,
	})
	if err != nil {
		t.Fatal(err)
	}
	s = New(Config{
		Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, API: api, Membership: members, Listener: listener{calls},
		Revocations: l.Revocations, Signers: l.Signers, Policies: l.Policies,
		Reconciler: grants{l}, Host: enforcing{}, Acknowledgements: unanswered{},
	})
	return s, calls
}

// unanswered is an Acknowledgements whose requests bring no record.
type unanswered struct{}

func (unanswered) AskGateways(context.Context, []*record.Record) {}
func (unanswered) AskIssuer(context.Context)                     {}

func TestStatusNamesAGatewayThatSkipsADenyRule(t *testing.T) {
	for text, want := range map[string][]string{"deny from any to any tcp 23\n": {"gw-two"}, "deny from any to dns\n": nil} {
		one := peerstest.New()
		s, _ := newService(t, one, peerapitest.Network{})
		signed := trust.Policy{Delegation: one.CA.Delegation, Time: time.Now(), By: "gw-one", Text: text}
		if err := one.Policies.Offer(statetest.Must(signed.Sign(one.Self.Mesh, one.CA.Issuing))); err != nil {
			t.Fatal(err)
		}
		one.Add(one.CA.Gateway("gw-two", "two").Record(func(r *record.Record) { r.Capabilities |= record.Unfiltered }))
		one.Add(one.CA.Gateway("gw-three", "three").Record())
		if got := s.Status().Unenforced; !slices.Equal(got, want) {
			t.Errorf("%q is unenforced at %q, want %q", text, got, want)
		}
	}
}

func TestNewerACLIsFetchedFromAPeerThatKnowsThisGateway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const text = "deny from any to any\n"
		one, network := peerstest.New(), peerapitest.Network{}
		two := peerstest.Open(one.CA, one.CA.Gateway("gw-two", "two"))
		s, calls := newService(t, one, network)
		source, _ := newService(t, two, network)
		signed := trust.Policy{Delegation: one.CA.Delegation, Time: time.Now(), By: "gw-two", Text: text}
		if err := two.Policies.Offer(statetest.Must(signed.Sign(one.Self.Mesh, one.CA.Issuing))); err != nil {
			t.Fatal(err)
		}
		one.Add(two.Gateway.Record(func(r *record.Record) { r.Policy = two.Policies.Current().Stamp }))
		one.SetPath(two.Self.ID, "192.0.2.9:17946", true)
		go func() { _ = s.Run(t.Context()) }()

		time.Sleep(time.Minute) // virtual
		calls.Want(t, "while the peer has no record of this gateway")
		if warnings := one.Report.Warnings(); len(warnings) != 2 || !strings.Contains(warnings[0], errOtherOrganisation.Error()) ||
			!strings.Contains(warnings[1], "connections from the mesh are denied") {
			t.Errorf("warnings %q, want the refusal and its effect", warnings)
		}

		two.Add(one.Gateway.Record())
		time.Sleep(2 * loop.Upkeep) // virtual
		calls.Want(t, "afterwards", "changed")
		if got := s.Status(); got.Text != text || got.By != "gw-two" || one.Report.Warnings() != nil {
			t.Errorf("got %+v, warnings %q", got, one.Report.Warnings())
		}
		if got := source.Status(); !slices.Equal(got.Behind, []string{"gw-one"}) {
			t.Errorf("before the next record of gw-one: %+v", got)
		}
	})
}

// announcing is a Reconciler whose gateway announces only a part of its grant.
type announcing struct{ grants }

func (a announcing) Site() *site.Model {
	model := a.grants.Site()
	model.Self.Announced = []netip.Prefix{netip.MustParsePrefix("10.1.0.0/24")}
	return model
}

func TestPermittedHostIsAnnouncedAndNotDenied(t *testing.T) {
	l := peerstest.New()
	member := peerstest.Open(l.CA, l.CA.Gateway("gw-two", "two", "10.2.0.0/16"))
	l.Add(member.Gateway.Record())
	from, _ := l.Registry.Get(member.Self.ID)
	signed := trust.Policy{Delegation: l.CA.Delegation, Time: time.Now(), By: "gw-two", Text: "deny from site:two to 10.1.0.66/32\nallow from any to any\n"}
	if err := l.Policies.Offer(statetest.Must(signed.Sign(l.Self.Mesh, l.CA.Issuing))); err != nil {
		t.Fatal(err)
	}
	s := New(Config{
		Self: l.Self, Registry: l.Registry, Reconciler: announcing{grants{l}}, Host: enforcing{},
		Revocations: l.Revocations, Signers: l.Signers, Policies: l.Policies,
	})
	for addr, want := range map[string]bool{"10.1.0.5": true, "10.1.0.66": false, "10.1.9.5": false} {
		if got := s.PermitsHost(from, netip.MustParseAddr(addr)); got != want {
			t.Errorf("%s: got %v, want %v", addr, got, want)
		}
	}
}

func TestOnlyARunningIssuerSetsTheACL(t *testing.T) {
	s, calls := newService(t, peerstest.New(), peerapitest.Network{})
	if err := s.Set("", 0); !errors.Is(err, ca.ErrNotIssuer) {
		t.Errorf("got %v, want %v", err, ca.ErrNotIssuer)
	}
	stopped := make(chan struct{})
	close(stopped)
	if err := New(Config{Stopped: stopped, Membership: s.cfg.Membership}).Set("", 0); !errors.Is(err, loop.ErrClosed) {
		t.Errorf("got %v, want %v", err, loop.ErrClosed)
	}
	calls.Want(t, "refused")
}

func TestCheckNamesTheLineOfErrorsAndUnknownNames(t *testing.T) {
	l := peerstest.New()
	l.Add(l.CA.Gateway("gw-two", "two").Record())
	s, _ := newService(t, l, peerapitest.Network{})
	warnings, err := s.Check(t.Context(), "f",
		"allow from site:two to any\nallow from site:tow to any\nallow from any to site:six\ndeny from any to any")
	if err != nil || len(warnings) != 2 || !strings.HasPrefix(warnings[0], "f:2: ") || !strings.HasPrefix(warnings[1], "f:3: ") {
		t.Errorf("got %q, %v", warnings, err)
	}
	if _, err := s.Check(t.Context(), "f", "\npermit all"); err == nil || !strings.HasPrefix(err.Error(), "f:2") {
		t.Errorf("got %v, want an error in line 2", err)
	}
}

func TestFlowHasAPortOnlyIfItsProtocolDoes(t *testing.T) {
	for _, f := range []meshtypes.Flow{{Protocol: "tcp"}, {Protocol: "icmp", Port: 22}, {Protocol: "gre"}} {
		if _, err := New(Config{}).Evaluate(t.Context(), f); !errors.Is(err, ErrInvalidFlow) {
			t.Errorf("%+v was evaluated", f)
		}
	}
}

func TestVerdictWithinASiteFollowsWhatIsFiltered(t *testing.T) {
	l := peerstest.New()
	statetest.Must(l.Registry.PutOwn(l.Gateway.Record()))
	l.Add(l.CA.Gateway("laptop", "one", "10.99.0.5/32").Record(func(r *record.Record) { r.Capabilities = record.Standalone }))
	s, _ := newService(t, l, peerapitest.Network{})
	for ends, allowed := range map[[2]string]bool{
		{"10.1.0.5", "10.1.0.6"}: true, {"10.1.66.7", "10.1.0.6"}: false, {"10.1.0.5", "10.1.66.7"}: false, {"10.99.0.5", "10.1.0.6"}: false,
	} {
		flow := meshtypes.Flow{From: netip.MustParseAddr(ends[0]), To: netip.MustParseAddr(ends[1]), Protocol: "icmp"}
		if got, err := s.Try("f", "deny from site:one to any", flow); err != nil || got.Allow != allowed {
			t.Errorf("%v: %+v, %v", ends, got, err)
		}
	}
}

func TestDenialsAreCountedAndLoggedAtALimitedRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		report := telemetry.New(slog.New(slog.NewTextHandler(&log, nil)), time.Now, peerstest.New().Self.Store)
		meter, rule := NewMeter(report), policy.Rule{Line: 3, Text: "deny from any to any"}
		for range 100 {
			policy.Filter{Rules: []policy.Rule{rule}, Observer: meter}.Admits(policy.Flow{From: netip.MustParseAddr("10.2.0.9"), Protocol: policy.TCP, Port: 22})
		}
		if n := strings.Count(log.String(), "from=10.2.0.9"); n != policy.DenialBurst || report.Counters()["acl.denied"] != 100 {
			t.Errorf("counters %v, log:\n%s", report.Counters(), &log)
		}
		if got := meter.retain([]policy.Rule{rule, rule}); !slices.Equal(got, []meshtypes.RuleHits{{Line: 3, Rule: rule.Text, Packets: 100}}) {
			t.Errorf("got %v", got)
		}
	})
}

func (grants) Desired() engine.Desired { return engine.Desired{} }
