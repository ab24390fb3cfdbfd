package membership

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// An operation prepares a change at a pair of gateways. do makes it. done reports afterwards whether the change has
// happened, and fails the test if only a part has.
type operation func(t *testing.T, issuer, member *gateway) (do func() error, done func() bool)

// restart drops all that a gateway has in memory.
func (g *gateway) restart(t *testing.T) {
	l := g.local
	l.Restart()
	g.Service = statetest.Must(Open(Config{
		Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, API: g.api, Listener: g,
		Revocations: l.Revocations, Signers: l.Signers,
	}))
	if err := g.Resume(); err != nil {
		t.Fatal(err)
	}
}

// atEveryWrite lets each write of an operation fail, at each gateway: once, until the disk has space again, and for
// the rest of the run, as in a crash.
func atEveryWrite(t *testing.T, op operation) {
	for _, where := range []string{"issuer", "member"} {
		for _, how := range []string{"once", "full disk", "crash"} {
			for n, reached := 1, true; reached; n++ {
				t.Run(fmt.Sprint(where, " ", how, " ", n), func(t *testing.T) {
					reached = false
					synctest.Test(t, func(t *testing.T) { reached = failWrite(t, op, where, how, n) })
				})
			}
		}
	}
}

func failWrite(t *testing.T, op operation, where, how string, n int) (reached bool) {
	issuer, member := newPair(t)
	do, done := op(t, issuer, member)
	g, writes := map[string]*gateway{"issuer": issuer, "member": member}[where], 0
	g.local.Store.Fail = func() bool { writes++; return writes == n || writes > n && how != "once" }
	err := do()
	if reached = writes >= n; !reached && err != nil {
		t.Fatal(err)
	}
	// A member uses a certificate that it cannot store, and a crash takes the member back to its previous certificate.
	lost := how == "crash" && g == member && err == nil && strings.Contains(t.Name(), "Renewal") && g.self.Flush() != nil
	if how == "crash" {
		g.restart(t) // with the disk still full
	}
	g.local.Store.Fail = nil
	// What the loops of a running gateway do.
	statetest.Must(0, errors.Join(g.self.Checkpoint(), g.retryRecovery(t.Context())))
	if g.outdated() {
		g.renewIfDue(t.Context())
	}
	want := (err == nil && !lost) || errors.Is(err, ErrRecoveryUnfinished) || errors.Is(err, errNotCertified)
	for _, when := range []string{"in this run", "after a restart"} {
		if got := done(); got != want {
			t.Errorf("%s: done is %v after the error %v", when, got, err)
		}
		g.restart(t)
	}
	return reached
}

// all returns the value that all facts have.
func all(t *testing.T, facts map[string]bool) (value bool) {
	seen := make(map[bool]bool)
	for _, value = range facts {
		seen[value] = true
	}
	if len(seen) > 1 {
		t.Errorf("only a part is done: %v", facts)
	}
	return value
}

func (g *gateway) hasRootKey() bool {
	_, err := ca.LoadRootKey(g.self.Store, g.self.Root)
	return err == nil
}

func TestRecoveryIsCompleteOrNotBegun(t *testing.T) {
	testwait.Long(t)
	for _, stolen := range []bool{true, false} { // meshd recover --stolen at a member, and meshd rotate authority
		atEveryWrite(t, func(t *testing.T, g, member *gateway) (func() error, func() bool) {
			if stolen {
				g = member
			}
			root := g.local.CA
			without, offline := g.local.Add(root.Gateway("gw-three", "three").Record()), g.local.Add(root.Gateway("gw-four", "four").Record())
			if !stolen {
				g.local.Add(member.local.Gateway.Record())
			}
			req := meshtypes.RecoverRequest{
				Secret: ca.SecretOf(root.Recovery), Next: ca.SecretOf(state.NewSigningKey()), Without: []string{"gw-three"}, Stolen: stolen, KeepIssuers: !stolen,
			}
			req.Plan = statetest.Must(g.Recover(t.Context(), req)).Plan
			works := func(secret meshtypes.Secret) bool { _, err := g.recoveryKey(secret); return err == nil }
			return func() error { _, err := g.Recover(t.Context(), req); return err }, func() bool {
				facts := map[string]bool{
					"old secret used": !works(req.Secret), "new secret works": works(req.Next), "root key": g.hasRootKey(),
					"issuer":      g.Issuer() != nil && g.Issuer().Delegation().Epoch == 1,
					"certificate": g.self.Chain().Delegation.Epoch == 1, "without": g.revocations.Revoked(without.Chain),
				}
				if stolen {
					facts["stolen"] = g.revocations.Revoked(offline.Chain)
				}
				return all(t, facts)
			}
		})
	}
}

func TestKeyRotationIsCompleteOrNotBegun(t *testing.T) {
	testwait.Long(t)
	for _, atIssuer := range []bool{false, true} {
		atEveryWrite(t, func(t *testing.T, issuer, g *gateway) (func() error, func() bool) {
			if atIssuer {
				issuer.local.Add(g.local.Gateway.Record())
				statetest.Must(issuer.local.Registry.PutOwn(issuer.local.Gateway.Record()))
				g = issuer
			}
			old := g.self
			return func() error { return g.Rotate(t.Context()) }, func() bool {
				stored := statetest.Must(state.Load(g.local.Store, old.Now))
				if _, err := issuer.Issuer().Renew(stored.Chain(), old.Now()); err != nil {
					t.Errorf("the keys on disk are not renewed: %v", err)
				}
				return all(t, map[string]bool{
					"identity": stored.ID != old.ID, "link": !stored.Keys.Link.Equal(old.Keys.Link), "wireguard": !stored.Keys.WireGuard.Equal(old.Keys.WireGuard),
				})
			}
		})
	}
}

func TestNewIssuerIsCompleteOrNotBegun(t *testing.T) {
	atEveryWrite(t, func(t *testing.T, _, g *gateway) (func() error, func() bool) {
		key := state.NewSigningKey()
		d := statetest.Must(ca.DelegationOf(ca.Successor(g.self.Chain().Delegation), state.PublicKey(key), 0, g.self.Now()).Sign(g.self.Mesh,
			g.local.CA.Authority))
		return func() error { return g.becomeIssuer(t.Context(), key, d, nil, "gw-one") }, func() bool {
			return all(t, map[string]bool{"issuer": g.Issuer() != nil, "certificate": g.self.Chain().Delegation.Key == d.Key})
		}
	})
}

func TestRootKeyIsDeletedOrKept(t *testing.T) {
	atEveryWrite(t, func(_ *testing.T, g, _ *gateway) (func() error, func() bool) {
		key := ca.SecretOf(g.local.CA.Authority)
		statetest.Must(0, g.SetRootKeyStored(key, true))
		return func() error { return g.SetRootKeyStored(key, false) }, func() bool { return !g.hasRootKey() }
	})
}

func TestRenewalIsCompleteOrNotBegun(t *testing.T) {
	atEveryWrite(t, func(t *testing.T, _, g *gateway) (func() error, func() bool) {
		return func() error { return g.renew(t.Context()) }, func() bool { return g.self.Certificate().Generation > 1 }
	})
}
