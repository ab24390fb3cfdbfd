package membership

import (
	"context"
	"crypto/ed25519"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// gateway is a Service with its listener, whose peer API is in memory.
type gateway struct {
	*Service
	local     *peerstest.Local
	exhausted bool
	calls     peerstest.Calls
}

func (g *gateway) CertificateChanged([]netip.Prefix) error { g.calls.Add("renewed"); return nil }
func (g *gateway) SequenceExhausted() bool                 { return g.exhausted }
func (*gateway) Endpoints() []netip.AddrPort {
	return []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:17946")}
}
func (*gateway) AwaitPortMapping()                              {}
func (*gateway) LedgerChanged()                                 {}
func (*gateway) Deliver(context.Context, trust.GatewayID) error { return nil }

func (g *gateway) handle(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	switch req.Op {
	case peerapi.OpRenew, peerapi.OpRotate:
		return g.HandleRenew(ctx, from, req, resp)
	case peerapi.OpWidened:
		return g.HandleWidened(ctx, from, req, resp)
	case peerapi.OpLeave:
		return g.HandleLeave(ctx, from, req, resp)
	}
	return peerapi.ErrUnknownOp(req.Op)
}

// revoke gives the gateway the root CA's revocation of a certificate.
func (g *gateway) revoke(t *testing.T, c *trust.Certificate) {
	raw := statetest.Must(trust.Revocation{Kind: trust.RevokeSerial, Target: c.Serial[:], KeepUntil: c.NotAfter.Add(trust.Tolerance), Number: 1}.Sign(g.self.Mesh, g.local.CA.Authority))
	if err := g.revocations.Merge([][]byte{raw}); err != nil {
		t.Fatal(err)
	}
}

// newPair returns the issuer gw-one and the member gw-two that it enrolled.
func newPair(t *testing.T) (issuer, member *gateway) {
	root, network := statetest.NewCA(), peerapitest.Network{}
	one, two := root.Gateway("gw-one", "one", "10.1.0.0/16"), root.Gateway("gw-two", "two", "10.2.0.0/16")
	open := func(keys *statetest.Gateway, files ...state.File) *gateway {
		l := peerstest.Open(root, keys)
		if err := state.SaveFiles(l.Store, files...); err != nil {
			t.Fatal(err)
		}
		g := &gateway{local: l}
		g.Service = statetest.Must(Open(Config{
			Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, API: network.Add(t.Context(), l.Self, l.Report, g.handle), Listener: g,
			Revocations: l.Revocations, Signers: l.Signers,
		}))
		statetest.Must(l.Registry.PutOwn(keys.Record()))
		return g
	}
	issuer = open(one, state.KeyFile(state.FileIssuer, root.Issuing.Seed()), state.File{Name: state.FileIssuing, Data: root.Delegation.Raw()})
	member = open(two)
	member.local.Add(one.Record(func(r *record.Record) {
		r.IssuerProof = ed25519.Sign(root.Issuing, trust.IssuerProof(root.Root.ID(), one.Chain.Certificate.Identity))
	}))
	issuer.local.Add(two.Record())
	return issuer, member
}

func TestMemberFetchesItsNextCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, member := newPair(t)
		member.renewIfDue(t.Context())
		member.calls.Want(t, "young certificate")
		member.exhausted = true
		member.renewIfDue(t.Context())
		member.calls.Want(t, "no sequence number left", "renewed")
		if got := member.self.Certificate().Generation; got != 2 {
			t.Errorf("generation %d, want 2", got)
		}
		if again, err := state.Load(member.self.Store, time.Now); err != nil || again.Certificate().Generation != 2 {
			t.Errorf("on disk: %v", err)
		}
	})
}

// The issuer gets none of the member's new records, as if they were still on their way.
func TestEachChangeOfAGrantReachesTheMemberBeforeItsRecordArrives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		issuer, member := newPair(t)
		added := netip.MustParsePrefix("10.3.0.0/16")
		req := meshtypes.WidenRequest{Gateway: "gw-two", Prefixes: []netip.Prefix{added}}
		widened := statetest.Must(issuer.Widen(t.Context(), req))
		if widened.Pending != nil || !slices.Contains(member.self.Granted(), added) {
			t.Fatalf("after the grant: %v, pending: %v", member.self.Granted(), widened.Pending)
		}
		narrowed := statetest.Must(issuer.Narrow(t.Context(), issuer.Issuer(), req))
		if narrowed.Pending != nil || slices.Contains(member.self.Granted(), added) {
			t.Errorf("after the release: %v, pending: %v", member.self.Granted(), narrowed.Pending)
		}
	})
}

func TestRenewalRequestNeedsTheKeyOfAnExpiredCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		issuer, member := newPair(t)
		ask := func(request []byte) error {
			reply, err := issuer.HandleRenewalRequest(t.Context(), request)
			if err != nil {
				return err
			}
			return member.AcceptRenewalReply(reply)
		}
		refused := func(request []byte, want string) {
			t.Helper()
			if err := ask(request); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
		sign := func(chain trust.Chain, key ed25519.PrivateKey) []byte {
			return statetest.Must(trust.RenewalRequest{Chain: chain, Time: time.Now()}.Sign(member.self.Mesh, key))
		}
		early, foreign := statetest.Must(member.RenewalRequest()), statetest.NewCA().Gateway("gw-two", "two")
		refused(early, "has not expired")
		time.Sleep(100 * 24 * time.Hour) // virtual
		refused(early, "the clock of gw-one")
		refused(sign(member.self.Chain(), state.NewSigningKey()), "invalid signature")
		refused(sign(foreign.Chain, foreign.Keys.Identity), "invalid signature")
		if err := ask(statetest.Must(member.RenewalRequest())); err != nil || member.self.Expired() {
			t.Errorf("not renewed: %v", err)
		}
		time.Sleep(766 * 24 * time.Hour) // virtual
		refused(statetest.Must(member.RenewalRequest()), "more than a year")
	})
}

func TestOnlyTheIssuerMakesAMemberRenew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		issuer, member := newPair(t)
		if err := member.HandleWidened(t.Context(), trust.GatewayID{9}, peerapi.Request{}, nil); err == nil {
			t.Error("accepted the request of another gateway")
		}
		member.calls.Want(t, "another gateway")
		added := netip.MustParsePrefix("10.22.0.0/16")
		if change, err := issuer.Widen(t.Context(), meshtypes.WidenRequest{Gateway: "gw-two", Prefixes: []netip.Prefix{added}}); err != nil ||
			change.Pending != nil {
			t.Errorf("Widen: %v, pending: %v", err, change.Pending)
		}
		member.calls.Want(t, "the issuer", "renewed")
		if got := member.self.Granted(); !slices.Contains(got, added) {
			t.Errorf("grants %v lack %v", got, added)
		}
	})
}

func TestRevokedGatewayGetsNoCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		issuer, member := newPair(t)
		issuer.revoke(t, member.self.Certificate())
		if err := member.renew(t.Context()); err == nil || !strings.Contains(err.Error(), peers.ErrUnknownGateway.Error()) {
			t.Errorf("got %v, want %v", err, peers.ErrUnknownGateway)
		}
		member.calls.Want(t, "revoked")
	})
}

func TestRenewalsAreRateLimitedPerMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		issuer, member := newPair(t)
		other := issuer.local.Add(issuer.local.CA.Gateway("gw-three", "three", "10.3.0.0/16").Record())
		renewals := func(id trust.GatewayID, asked int) (n int) {
			for range asked {
				if issuer.HandleRenew(t.Context(), id, peerapi.Request{}, new(peerapi.Response)) == nil {
					n++
				}
			}
			return n
		}
		first, beside := renewals(member.self.ID, 1000), renewals(other.ID, 1)
		time.Sleep(time.Minute) // virtual
		if later := renewals(member.self.ID, 1000); first != renewBurst || beside != 1 || later != 1 {
			t.Errorf("%d at once, %d for another member, %d a minute later", first, beside, later)
		}
	})
}

func TestOnlyIssuersGetTheLedgerOrAppoint(t *testing.T) {
	issuer, member := newPair(t)
	for op, handle := range map[string]peerapitest.Handler{
		peerapi.OpLedger: issuer.HandleLedger, peerapi.OpCandidate: issuer.HandleCandidate, peerapi.OpAppoint: issuer.HandleAppoint,
	} {
		var resp peerapi.Response
		if err := handle(t.Context(), member.self.ID, peerapi.Request{Op: op}, &resp); err == nil || resp.Ledger != nil || resp.Object != nil {
			t.Errorf("%s: %v, %+v", op, err, resp)
		}
	}
	if got := issuer.report.Counters()["api.refused"]; got != 3 {
		t.Errorf("api.refused is %d, want 3", got)
	}
}

func TestRepeatedAppointmentSucceeds(t *testing.T) {
	issuer, _ := newPair(t)
	statetest.Must(issuer.local.Registry.PutOwn(issuer.local.Gateway.Record(func(r *record.Record) {
		r.IssuerProof = ed25519.Sign(issuer.local.CA.Issuing, trust.IssuerProof(issuer.self.Mesh, r.Chain.Certificate.Identity))
	})))
	req := peerapi.Request{Op: peerapi.OpAppoint, Object: issuer.Issuer().Delegation().Raw()}
	if err := issuer.HandleAppoint(t.Context(), issuer.self.ID, req, new(peerapi.Response)); err != nil {
		t.Error(err)
	}
}

func TestRevokeFreesTheSiteButNotTheIssuer(t *testing.T) {
	issuer, member := newPair(t)
	i, request := issuer.Issuer(), meshtypes.TicketRequest{Site: "four", Prefixes: member.self.Granted()}
	if _, err := issuer.Revoke(i, "one"); !errors.Is(err, ErrRevokesItself) {
		t.Errorf("own site: %v, want %v", err, ErrRevokesItself)
	}
	if _, err := issuer.NewTicket(request); err == nil {
		t.Error("made a ticket for the prefix of a member")
	}
	if r, err := issuer.Revoke(i, "two"); err != nil || len(r.Members) != 1 || !issuer.revocations.Revoked(member.self.Chain()) {
		t.Fatalf("Revoke: %+v, %v", r, err)
	}
	if _, err := issuer.NewTicket(request); err != nil {
		t.Errorf("ticket for the freed prefix: %v", err)
	}
}

func TestLeaveIsEnforcedAfterTheResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		issuer, member := newPair(t)
		issuer.local.Calls.Take()
		if err := member.Leave(t.Context()); err != nil || !member.revocations.Revoked(member.self.Chain()) {
			t.Fatalf("not revoked: %v", err)
		}
		issuer.local.Calls.Want(t, "response")
		issuer.enforceLeaves(t.Context())
		issuer.local.Calls.Want(t, "next round", "gateway removed", "revocations")
	})
}

func TestRotateStoresNewKeysAndEndsTheRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		issuer, member := newPair(t)
		unproven := peerapi.Request{Op: peerapi.OpRotate, Object: make([]byte, 96)}
		if err := issuer.HandleRenew(t.Context(), member.self.ID, unproven, new(peerapi.Response)); !errors.Is(err, trust.ErrSignature) {
			t.Errorf("key without proof of possession: %v, want %v", err, trust.ErrSignature)
		}
		if err := member.Rotate(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := member.AwaitRotation(t.Context()); !errors.Is(err, ErrRotated) {
			t.Errorf("run ends with %v, want %v", err, ErrRotated)
		}
		next := statetest.Must(state.Load(member.self.Store, time.Now))
		if r := statetest.Must(issuer.local.Registry.Verify(member.NextRecord())); next.ID == member.self.ID || r.ID != next.ID {
			t.Errorf("IDs: was %v, stored %v, in the next record %v", member.self.ID, next.ID, r.ID)
		}
	})
}

func TestRecoverNeedsTheSecretAndTheReviewedPlan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		issuer, member := newPair(t)
		req := meshtypes.RecoverRequest{
			Secret: ca.SecretOf(state.NewSigningKey()), Next: ca.SecretOf(state.NewSigningKey()), Without: []string{"gw-two"},
		}
		if _, err := issuer.Recover(t.Context(), req); !errors.Is(err, ca.ErrRecoverySecret) {
			t.Errorf("wrong secret: %v, want %v", err, ca.ErrRecoverySecret)
		}
		req.Secret = ca.SecretOf(issuer.local.CA.Recovery)
		plan := statetest.Must(issuer.Recover(t.Context(), req)).Plan
		req.Plan = "another"
		if _, err := issuer.Recover(t.Context(), req); err == nil || issuer.self.Root.Epoch() != 0 {
			t.Errorf("wrong plan: %v, epoch %d", err, issuer.self.Root.Epoch())
		}
		req.Plan = plan
		statetest.Must(issuer.Recover(t.Context(), req))
		issuer.local.Restart()
		if epoch := issuer.local.Self.Chain().Delegation.Epoch; epoch != 1 || !issuer.local.Revocations.Revoked(member.self.Chain()) {
			t.Errorf("after a restart: certificate of epoch %d, want 1 and gw-two revoked", epoch)
		}
	})
}

func TestLedgerThatCannotBeMergedIsAWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		issuer, member := newPair(t) // the member answers that it does not know the operation
		issuer.local.SetPath(member.self.ID, "192.0.2.2:17946", true)
		r, _ := issuer.registry.Get(member.self.ID)
		for n := 1; n <= warnAfter; n++ {
			if issuer.pullLedger(t.Context(), r.ID, false, issuer.Issuer().Merge) == nil {
				t.Fatal("no error")
			}
			issuer.warnOfLedger(issuer.Issuer(), []*record.Record{r})
			if warnings := issuer.report.Warnings(); (len(warnings) == 1 && strings.Contains(warnings[0], "issuer gw-two")) != (n == warnAfter) {
				t.Errorf("after %d failures: %q", n, warnings)
			}
		}
		issuer.revoke(t, issuer.self.Certificate())
		issuer.warnOfLedger(issuer.Issuer(), []*record.Record{r})
		if warnings := strings.Join(issuer.report.Warnings(), "\n"); strings.Contains(warnings, "ledger") {
			t.Errorf("a revoked issuer blames the ledger: %s", warnings)
		}
	})
}
