package ca

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func mustChange(change meshtypes.Widened, _ trust.IdentityKey, err error) meshtypes.Widened {
	return statetest.Must(change, err)
}

// wantRoles renews a chain at an issuer, and returns the next one.
func (f *founder) wantRoles(when string, at *Issuer, chain trust.Chain, want string) trust.Chain {
	f.t.Helper()
	next := statetest.Must(at.Renew(chain, f.now))
	if got := fmt.Sprint(next.Certificate.Roles()); got != want {
		f.t.Errorf("%s: roles %s, want %s", when, got, want)
	}
	return next
}

func TestRolesOutlastRestartReplicationRecoveryAndAnOldCertificate(t *testing.T) {
	f := newFounder(t)
	_, plain := f.redeem(f.mustTicket("two", "10.2.0.0/16"), newKeys())
	all := meshtypes.WidenRequest{Gateway: "gw-two", Roles: meshtypes.Roles{Relay: true, Exit: true, Domains: []string{"Corp.Example."}}}
	mustChange(f.Widen(all, f.now))
	if again := mustChange(f.Widen(all, f.now)); len(listRoles(again.ChangedRoles)) > 0 || f.HasCurrentRoles(plain.Certificate) {
		t.Errorf("the same request again: %+v", again)
	}
	f.restart()
	granted := f.wantRoles("after a restart", f.Issuer, plain, "[corp.example. exit relay]")
	backup := f.second()
	pull(backup, f.Issuer, FirstPage)
	f.wantRoles("at another issuer", backup, plain, "[corp.example. exit relay]")
	f.wantRoles("with a ledger made from records", New(f.cfg, f.key, f.delegation, []*record.Record{{Chain: granted}}), plain, "[corp.example. exit relay]")

	mustChange(f.Narrow(meshtypes.WidenRequest{Gateway: "gw-two", Roles: meshtypes.Roles{Relay: true, Domains: []string{"corp.example"}}}))
	withdrawn := f.wantRoles("with the certificate from before the withdrawal", f.Issuer, granted, "[exit]")
	f.wantRoles("at an issuer that has missed the withdrawal", backup, withdrawn, "[exit]")
	f.wantRoles("there, with the earlier certificate", backup, granted, "[exit]")
}

func TestChangesOfRolesAtPartitionedIssuersMerge(t *testing.T) {
	f := newFounder(t)
	_, first := f.redeem(f.mustTicket("two", "10.2.0.0/16"), newKeys())
	_, second := f.redeem(f.mustTicket("three", "10.3.0.0/16"), newKeys())
	mustChange(f.Widen(meshtypes.WidenRequest{Gateway: "gw-three", Roles: meshtypes.Roles{Exit: true}}, f.now))
	other, domain := f.second(), meshtypes.Roles{Domains: []string{"corp.example"}}
	pull(other, f.Issuer, FirstPage)
	mustChange(f.Narrow(meshtypes.WidenRequest{Gateway: "gw-three", Roles: meshtypes.Roles{Exit: true}}))
	mustChange(f.Widen(meshtypes.WidenRequest{Gateway: "gw-two", Roles: domain}, f.now))
	mustChange(other.Widen(meshtypes.WidenRequest{Gateway: "gw-three", Roles: domain}, f.now.Add(time.Minute)))
	second = f.wantRoles("in the partition", other, second, "[corp.example. exit]")
	pull(other, f.Issuer, FirstPage)
	f.wantRoles("the earlier grant", other, first, "[corp.example.]")
	f.wantRoles("the later grant", other, second, "[corp.example.]")
}

func TestDomainThatCannotBeGrantedIsRefused(t *testing.T) {
	f := newFounder(t)
	f.redeem(f.mustTicket("two", "10.2.0.0/16"), newKeys())
	mustChange(f.Widen(meshtypes.WidenRequest{Gateway: "gw-one", Roles: meshtypes.Roles{Domains: []string{"corp.example"}}}, f.now))
	many := "d0"
	for n := range trust.MaxDomains {
		many += fmt.Sprint(" d", n+1)
	}
	for domains, want := range map[string]string{
		"planet.internal": "zone of the mesh", "two.planet.internal": "zone of the mesh",
		".": "1 to 63 characters", "*.example": "lower-case letters", many: "at most 16",
	} {
		if _, _, err := f.Widen(meshtypes.WidenRequest{Gateway: "gw-two", Roles: meshtypes.Roles{Domains: strings.Fields(domains)}},
			f.now); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", domains, err, want)
		}
	}
	mustChange(f.Widen(meshtypes.WidenRequest{Gateway: "gw-two", Roles: meshtypes.Roles{Domains: []string{"lab.corp.example"}}}, f.now))
}

func TestDomainOfAnotherOrganisationIsRefused(t *testing.T) {
	authority := statetest.NewCA()
	local := peerstest.Open(authority, authority.Gateway("gw-one", "one", "10.1.0.0/16"))
	issuer := newFounder(t).Issuer
	issuer.cfg.Registry = local.Registry
	issuer.cfg.Revocations = local.Revocations
	issuer.cfg.Signers = local.Signers
	authority.Organisation("uni")
	foreign := authority.Gateway("gw-uni", "uni", "10.3.0.0/16")
	foreign.Renew(func(c *trust.Certificate) { c.Domains = []string{"uni.example"} })
	local.Add(foreign.Record(func(*record.Record) {}))
	for _, domain := range []string{"example", "uni.example", "lab.uni.example"} {
		if err := issuer.checkDomainLocked(domain, time.Now()); err == nil || !strings.Contains(err.Error(), "another organisation") {
			t.Errorf("%s: got %v", domain, err)
		}
	}
}

func TestTicketGrantsRoles(t *testing.T) {
	f := newFounder(t)
	ticket := func(site string) Ticket {
		return f.ticketFor(meshtypes.TicketRequest{Site: site, Exit: true, Domains: []string{"corp.example"}})
	}
	first, second := ticket("two"), ticket("three")
	_, chain := f.redeem(first, newKeys())
	if got := fmt.Sprint(chain.Certificate.Roles()); got != "[corp.example. exit]" {
		t.Errorf("the first certificate has %s", got)
	}
	f.wantRoles("renewed", f.Issuer, chain, "[corp.example. exit]")
	_, chain = f.redeem(second, newKeys())
	f.wantRoles("a second site", f.Issuer, chain, "[corp.example. exit]")
	if _, err := f.NewTicket(meshtypes.TicketRequest{Site: "ci", Ephemeral: true, Exit: true}, f.local.Self, seeds, f.now); !errors.Is(err,
		ErrTicketRequest) {
		t.Errorf("an ephemeral exit: %v", err)
	}
}
