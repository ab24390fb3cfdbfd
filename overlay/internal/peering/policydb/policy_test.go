package policydb_test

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
	"github.com/planetmesh/planetmesh/overlay/internal/peering/policydb"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

const wideACL, tightACL = "allow from any to any", "deny from any to any tcp 22"

func signPolicy(l *peerstest.Local, text string, at time.Time) trust.Policy {
	p := trust.Policy{Delegation: l.CA.Delegation, Time: at, By: "gw-two", Text: text}
	return statetest.Must(l.CA.Root.VerifyPolicy(statetest.Must(p.Sign(l.Self.Mesh, l.CA.Issuing))))
}

func mustOfferPolicy(t *testing.T, l *peerstest.Local, p trust.Policy) {
	t.Helper()
	if err := l.Policies.Offer(p.Raw); err != nil {
		t.Fatal(err)
	}
}

// pendingDenials reports in which directions the lack of a policy denies a connection with another organisation.
func pendingDenials(l *peerstest.Local) (inbound, outbound bool) {
	far := netip.MustParsePrefix("10.9.0.1/32")
	filter := policy.At(policy.Member{Organisation: "lab"}, l.Policies.Rules(),
		[]policy.Member{{Organisation: "kyoto", Prefixes: []netip.Prefix{far}}})
	pending := func(r policy.Rule) bool { return !r.Allow && r.Text == policydb.Pending }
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
			if rules := l.Policies.Rules(); len(rules) != 1 || rules[0].Text != tightACL {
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
	if err := l.Policies.Missing(); err != nil {
		t.Error(err)
	}
}

func TestFetchedACLIsEnforcedWithAFullDiskAndStoredLater(t *testing.T) {
	l := peerstest.New()
	l.Store.Full.Store(true)
	if err := l.Policies.OfferOwn(signPolicy(l, wideACL, time.Now()).Raw); err == nil || l.Policies.Current().Raw != nil {
		t.Errorf("the operator's change took effect without the disk: %v", err)
	}
	mustOfferPolicy(t, l, signPolicy(l, tightACL, time.Now()))
	if err := l.Self.Flush(); err == nil || l.Policies.Current().Text != tightACL {
		t.Errorf("Flush = %v, policy %q", err, l.Policies.Current().Text)
	}
	l.Store.Full.Store(false)
	if err := l.Self.Flush(); err != nil {
		t.Errorf("with space: Flush = %v", err)
	}
	if l.Restart(); l.Policies.Current().Text != tightACL {
		t.Errorf("after a restart: %q", l.Policies.Current().Text)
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
			if err := errors.Join(member.Revocations.Merge(news), issuer.Revocations.Merge(news)); err != nil {
				t.Fatal(err)
			}
			kept := signPolicy(issuer, wideACL, time.Now().Add(-time.Hour))
			mustOfferPolicy(t, issuer, kept)
			if err := member.Policies.Offer(kept.Raw); (err == nil) != stolen {
				t.Errorf("stolen %t: the member is offered the older ACL: %v", stolen, err)
			}
			if _, ok := issuer.Policies.Missed(missed.Raw); ok == stolen {
				t.Errorf("stolen %t: the issuer may sign it again: %t", stolen, ok)
			}
			time.Sleep(32 * 24 * time.Hour) // virtual
			if _, ok := issuer.Policies.Missed(missed.Raw); ok {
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
		if got := l.Policies.Current().Conflict; (got != "") != conflict || (len(l.Report.Warnings()) > 0) != conflict {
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
	if err := l.Signers.Store(statetest.Must(trust.SignerVersion{Delegation: l.CA.Delegation, List: list}.Sign(l.Self.Mesh,
		l.CA.Issuing))); err != nil {
		t.Fatal(err)
	}
	closed := statetest.Must(new(policy.Closed()).Append("", l.Policies.OwnOrganisation()))
	mustOfferPolicy(t, l, signPolicy(l, closed, time.Now()))
	if err := l.Policies.Offer(signPolicy(l, wideACL, time.Now().Add(time.Second)).Raw); err == nil || l.Policies.Boundary() == nil {
		t.Errorf("the policy has replaced the document: %v", err)
	}
}

func TestEarlierRecordCountsOnlyIfItIsOursAndNotFromTheFuture(t *testing.T) {
	l := peerstest.New()
	with := func(at time.Time) func(*record.Record) {
		signed := statetest.Must(trust.Policy{Delegation: l.CA.Delegation, Time: at, By: "gw-one"}.Sign(l.Self.Mesh, l.CA.Issuing))
		return func(r *record.Record) { r.Policy = statetest.Must(l.Self.Root.VerifyPolicy(signed)).Stamp }
	}
	past, other := with(time.Now().Add(-time.Hour)), l.CA.Gateway("gw-two", "two")
	forged := l.Gateway.Record(past)
	forged[len(forged)-1]++
	for name, raw := range map[string][]byte{"empty": nil, "forged": forged, "of a peer": other.Record(past)} {
		if err := l.Registry.OfferEarlierRecord(raw); err == nil || l.Policies.Missing() != nil {
			t.Errorf("%s: %v, %v", name, err, l.Policies.Missing())
		}
	}
	if err := l.Registry.OfferEarlierRecord(l.Gateway.Record(with(time.Now().Add(time.Hour)))); err != nil || l.Policies.Missing() != nil {
		t.Errorf("from the future: %v, %v", err, l.Policies.Missing())
	}
	if err := l.Registry.OfferEarlierRecord(l.Gateway.Record(past)); err != nil || l.Policies.Missing() == nil {
		t.Errorf("ours: %v, and the policy is not missing", err)
	}
	if inbound, outbound := pendingDenials(l); !inbound || !outbound { // the lost ACL may have outbound rules
		t.Errorf("after a restore: denies inbound connections: %v, outbound connections: %v", inbound, outbound)
	}
	l.Add(other.Record(past))
	l.Add(other.Record())
	if got := peers.Names(l.Registry.RolledBack()); len(got) != 1 {
		t.Errorf("rolled back: %v", got)
	}
	if l.Add(other.Record(past)); len(l.Registry.RolledBack()) != 0 {
		t.Error("a gateway that has fetched its ACL again counts as rolled back")
	}
}
