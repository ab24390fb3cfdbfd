package peers_test

import (
	"crypto/ed25519"
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

const wideACL, tightACL = "allow from any to any", "deny from any to any tcp 22"

func signPolicy(l *peerstest.Local, text string, at time.Time) trust.Policy {
	p := trust.Policy{Delegation: l.CA.Delegation, Time: at, By: "gw-two", Text: text}
	return statetest.Must(l.CA.Root.VerifyPolicy(statetest.Must(p.Sign(l.Self.Mesh, l.CA.Issuing))))
}

func mustOfferPolicy(t *testing.T, l *peerstest.Local, p trust.Policy) {
	t.Helper()
	if err := l.Registry.OfferPolicy(p.Raw); err != nil {
		t.Fatal(err)
	}
}

// pendingDenials reports in which directions the lack of a policy denies a connection with another organisation.
func pendingDenials(l *peerstest.Local) (inbound, outbound bool) {
	far := netip.MustParsePrefix("10.9.0.1/32")
	filter := policy.At(policy.Member{Organisation: "lab"}, l.Registry.Rules(), []policy.Member{{Organisation: "kyoto", Prefixes: []netip.Prefix{far}}})
	pending := func(r policy.Rule) bool { return !r.Allow && r.Text == peers.PolicyPending }
	return pending(filter.Match(policy.Flow{From: far.Addr()})), pending(filter.Outbound().Match(policy.Flow{To: far.Addr()}))
}

func TestGatewayWithoutTheCurrentACLDeniesEverything(t *testing.T) {
	const running = time.Hour
	for _, tt := range []struct {
		name             string
		have             string
		issuer           bool          // of the gateway that advertises tightACL
		uptime, age      time.Duration // of this gateway and of tightACL
		deniesEverything bool
	}{
		{"first ACL, at start", "", true, 0, time.Second, true},
		{"next ACL, at start", wideACL, true, 0, time.Second, true},
		{"in transit", wideACL, true, running, time.Second, false},
		{"overdue", wideACL, true, running, time.Minute, true},
		{"dated ahead", wideACL, true, running, -time.Minute, true},
		{"the same text again", tightACL, true, 0, time.Minute, false},
		{"claim of a member", wideACL, false, 0, time.Minute, false},
		{"claim of a member, and no issuer is known", "", false, 0, time.Minute, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := peerstest.New()
			if tt.have != "" {
				mustOfferPolicy(t, l, signPolicy(l, tt.have, time.Now().Add(-time.Hour)))
			}
			time.Sleep(tt.uptime) // virtual
			next, two := signPolicy(l, tightACL, time.Now().Add(-tt.age)), l.CA.Gateway("gw-two", "two")
			l.Add(two.Record(func(r *record.Record) {
				if r.Policy = next.Stamp; tt.issuer {
					r.IssuerProof = ed25519.Sign(l.CA.Issuing, trust.IssuerProof(l.Self.Mesh, two.Chain.Certificate.Identity))
				}
			}))
			if inbound, outbound := pendingDenials(l); inbound != tt.deniesEverything || outbound != (tt.have == "") {
				t.Errorf("%s: denies inbound connections: %v, outbound connections: %v", tt.name, inbound, outbound)
			}
			mustOfferPolicy(t, l, next)
			if rules := l.Registry.Rules(); len(rules) != 1 || rules[0].Text != tightACL {
				t.Errorf("%s: after the fetch: rules %+v", tt.name, rules)
			}
		})
	}
}

func TestGatewayThatKnowsOnlyAnotherOrganisationDeniesInboundConnections(t *testing.T) {
	l := peerstest.New()
	other := *l.CA
	d := *l.CA.Delegation
	d.Kind, d.Organisation, d.Number, d.SitePrefix = trust.KindOrganisation, "kyoto", trust.NumberOf("kyoto"), "k"
	other.Delegation = statetest.Must(d.Sign(l.Self.Mesh, l.CA.Authority))
	l.Add(other.Gateway("gw-k1", "k1").Record())
	if inbound, outbound := pendingDenials(l); !inbound || outbound {
		t.Errorf("denies inbound connections: %v, outbound connections: %v", inbound, outbound)
	}
	l.Add(l.CA.Gateway("gw-two", "two").Record())
	if err := l.Registry.PolicyMissing(); err != nil {
		t.Error(err)
	}
}

func TestFetchedACLIsEnforcedWithAFullDiskAndStoredLater(t *testing.T) {
	l := peerstest.New()
	l.Store.Full.Store(true)
	if err := l.Registry.StorePolicy(signPolicy(l, wideACL, time.Now()).Raw); err == nil || l.Registry.Policy().Raw != nil {
		t.Errorf("the operator's change took effect without the disk: %v", err)
	}
	mustOfferPolicy(t, l, signPolicy(l, tightACL, time.Now()))
	if err := l.Self.Flush(); err == nil || l.Registry.Policy().Text != tightACL {
		t.Errorf("Flush = %v, policy %q", err, l.Registry.Policy().Text)
	}
	l.Store.Full.Store(false)
	if err := l.Self.Flush(); err != nil {
		t.Errorf("with space: Flush = %v", err)
	}
	if l.Restart(); l.Registry.Policy().Text != tightACL {
		t.Errorf("after a restart: %q", l.Registry.Policy().Text)
	}
}

func TestACLThatARecoveryMissedCountsUnlessItsKeyIsStolen(t *testing.T) {
	for _, stolen := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			member := peerstest.New()
			issuer := peerstest.Open(member.CA, member.CA.Gateway("gw-two", "two"))
			missed := signPolicy(member, tightACL, time.Now().Add(-time.Minute))
			mustOfferPolicy(t, member, missed)
			news := [][]byte{member.CA.Rotate()}
			if stolen {
				news = append(news, statetest.Must(trust.Revocation{
					Kind: trust.RevokeEpoch, Target: trust.EpochTarget(0), KeepUntil: time.Now().AddDate(0, 0, 32), Number: 1,
				}.Sign(member.Self.Mesh, member.CA.Authority)))
			}
			if err := errors.Join(member.Registry.MergeRevocations(news), issuer.Registry.MergeRevocations(news)); err != nil {
				t.Fatal(err)
			}
			kept := signPolicy(issuer, wideACL, time.Now().Add(-time.Hour))
			mustOfferPolicy(t, issuer, kept)
			if err := member.Registry.OfferPolicy(kept.Raw); (err == nil) != stolen {
				t.Errorf("stolen %t: the member is offered the older ACL: %v", stolen, err)
			}
			if _, ok := issuer.Registry.MissedPolicy(missed.Raw); ok == stolen {
				t.Errorf("stolen %t: the issuer may sign it again: %t", stolen, ok)
			}
			time.Sleep(32 * 24 * time.Hour) // virtual
			if _, ok := issuer.Registry.MissedPolicy(missed.Raw); ok {
				t.Errorf("stolen %t: the replaced key still counts after 32 days", stolen)
			}
		})
	}
}

func TestConcurrentPolicyIsReported(t *testing.T) {
	l := peerstest.New()
	at := time.Now()
	after := func(before trust.Policy, text string) trust.Policy {
		at = at.Add(time.Second)
		p := trust.Policy{Delegation: l.CA.Delegation, Time: at, By: "gw-two", Text: text, Replaces: before.History()}
		return statetest.Must(l.CA.Root.VerifyPolicy(statetest.Must(p.Sign(l.Self.Mesh, l.CA.Issuing))))
	}
	offer := func(p trust.Policy, conflict bool) trust.Policy {
		t.Helper()
		mustOfferPolicy(t, l, p)
		if got := l.Registry.Policy().Conflict; (got != "") != conflict || (len(l.Report.Warnings()) > 0) != conflict {
			t.Errorf("%q: conflict %q, warnings %q", p.Text, got, l.Report.Warnings())
		}
		return p
	}
	base := offer(after(trust.Policy{}, ""), false)
	offer(after(base, tightACL), false)
	offer(after(base, tightACL), false)
	p := offer(after(base, wideACL), true)
	p = offer(after(after(p, "# missed"), "# next"), false)
	for range 20 {
		p = after(p, "# more versions than the history has")
	}
	offer(p, false)
	offer(signPolicy(l, "# without a history", at.Add(time.Second)), false)
}

func TestPolicyWithoutAHistoryDoesNotDropTheDefault(t *testing.T) {
	l := peerstest.New()
	list := trust.SignerList{Signers: []trust.Signer{trust.NewSigner(l.CA.Delegation, "gw-two")}}
	if err := l.Registry.StoreSigners(statetest.Must(trust.SignerVersion{Delegation: l.CA.Delegation, List: list}.Sign(l.Self.Mesh, l.CA.Issuing))); err != nil {
		t.Fatal(err)
	}
	closed := statetest.Must(new(policy.Closed()).Append("", l.Registry.OwnOrganisation()))
	mustOfferPolicy(t, l, signPolicy(l, closed, time.Now()))
	if err := l.Registry.OfferPolicy(signPolicy(l, wideACL, time.Now().Add(time.Second)).Raw); err == nil || l.Registry.Boundary() == nil {
		t.Errorf("the policy has replaced the document: %v", err)
	}
}
