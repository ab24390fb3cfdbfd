package ca

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// leaseTime is how long an ephemeral member holds its name and address without a renewal, and a second more.
const leaseTime = EphemeralLifetime + trust.EphemeralTolerance + time.Second

func ci(uses int, pool string) meshtypes.TicketRequest {
	return meshtypes.TicketRequest{Site: "ci", Uses: uses, Ephemeral: true, Pool: netip.MustParsePrefix(pool)}
}

// followClock makes the registry and the issuer go by f.now.
func (f *founder) followClock() *founder {
	f.local.Now = func() time.Time { return f.now }
	f.restart()
	return f
}

func (f *founder) ticketFor(req meshtypes.TicketRequest) Ticket {
	return statetest.Must(f.NewTicket(req, f.local.Self, seeds, f.now))
}

// runner is a machine that has joined.
type runner struct {
	keys     state.Keys
	chain    trust.Chain
	sequence uint64
}

func (f *founder) wantJoin(ticket Ticket, want string) *runner {
	f.t.Helper()
	r := &runner{keys: statetest.Must(state.NewKeys())}
	reply, chain := f.redeem(ticket, r.keys)
	if reply.Status != trust.EnrolGranted {
		f.t.Fatalf("join: %s, want %s", reply.Reason, want)
	}
	if r.chain = chain; fmt.Sprint(chain.Certificate.Gateway, " ", chain.Certificate.Prefixes()) != want {
		f.t.Fatalf("joined as %s %v, want %s", chain.Certificate.Gateway, chain.Certificate.Prefixes(), want)
	}
	return r
}

func (f *founder) wantNoJoin(when string, ticket Ticket, want trust.EnrolStatus) {
	f.t.Helper()
	f.wantStatus(when, ticket, statetest.Must(state.NewKeys()), want)
}

// announce gives the issuer the next record of a runner.
func (f *founder) announce(r *runner, change func(*record.Record)) error {
	r.sequence++
	next := record.Record{Chain: r.chain, Sequence: r.sequence, WireGuard: trust.ExchangeKey{1}, Link: trust.ExchangeKey{2}}
	change(&next)
	_, err := f.local.Registry.Offer(statetest.Must(next.Sign(f.local.Self.Mesh, r.keys.Identity)), peers.FromGossip)
	return err
}

func runs(*record.Record)     {}
func leaves(r *record.Record) { r.Left = true }

// elapse lets time pass, and does the upkeep of a running issuer.
func (f *founder) elapse(d time.Duration, synced bool) {
	f.now = f.now.Add(d)
	f.local.Registry.Expire()
	statetest.Must(0, f.ExpireLeases(f.now, synced))
}

func (f *founder) wantWarning(want string) {
	f.t.Helper()
	if got := strings.Join(f.Warnings(f.now), "\n"); !strings.Contains(got, want) || want == "" && got != "" {
		f.t.Errorf("warnings %q, want %q", got, want)
	}
}

func TestRetriedJoinSpendsNoUse(t *testing.T) {
	for _, ephemeral := range []bool{true, false} {
		f := newFounder(t).followClock()
		req := ci(2, "10.200.0.0/24")
		req.Ephemeral = ephemeral
		ticket := f.ticketFor(req)
		f.local.Store.Full.Store(true)
		f.wantNoJoin("with a full disk", ticket, trust.EnrolRefused)
		f.local.Store.Full.Store(false)
		first := f.wantJoin(ticket, "ci-1 [10.200.0.1/32]")
		f.wantJoin(ticket, "ci-2 [10.200.0.2/32]")
		f.restart()
		f.elapse(time.Minute, true)
		if reply, chain := f.redeem(ticket, first.keys); reply.Status != trust.EnrolGranted || chain.Certificate.Gateway != "ci-1" {
			t.Errorf("ephemeral %t: retry: %+v", ephemeral, reply)
		}
		f.wantNoJoin("a third machine", ticket, trust.EnrolUsed)
		f.elapse(leaseTime, true)
		f.wantNoJoin("a third machine, later", ticket, trust.EnrolUsed)
	}
}

func TestAddressIsReusedOnlyWhenNoValidCertificateHasIt(t *testing.T) {
	f := newFounder(t).followClock()
	ticket := f.ticketFor(ci(trust.UnlimitedUses, "10.200.0.0/30"))
	f.wantWarning("")
	renewed, stopped := f.wantJoin(ticket, "ci-1 [10.200.0.1/32]"), f.wantJoin(ticket, "ci-2 [10.200.0.2/32]")
	f.wantWarning("2 of 2 names and addresses are taken")
	statetest.Must(0, f.announce(stopped, leaves))
	f.elapse(leaseTime-2*time.Second, true)
	f.wantNoJoin("before the certificates have expired", ticket, trust.EnrolExhausted)
	f.wantNoJoin("with a second ticket for the pool", f.ticketFor(ci(5, "10.200.0.0/30")), trust.EnrolExhausted)
	statetest.Must(f.Renew(renewed.chain, f.now)) // and no record shows it
	f.restart()
	f.elapse(2*time.Second, true)
	next := f.wantJoin(ticket, "ci-2 [10.200.0.2/32]")
	if !(&record.Record{Chain: next.chain}).Supersedes(&record.Record{Chain: stopped.chain}) {
		t.Error("the next holder of a name does not supersede the last")
	}

	statetest.Must(0, f.announce(next, leaves))
	f.elapse(time.Minute, false)
	f.elapse(leaseTime, false)
	f.wantJoin(ticket, "ci-2 [10.200.0.2/32]")
	f.wantNoJoin("while another issuer may have renewed ci-1", ticket, trust.EnrolExhausted)
	f.elapse(0, true)
	f.wantJoin(ticket, "ci-1 [10.200.0.1/32]")
}

func TestStolenTicketYieldsNothingOutsideItsPool(t *testing.T) {
	f := newFounder(t).followClock()
	namesake := f.wantJoin(f.ticketFor(meshtypes.TicketRequest{Site: "ci", Gateway: "ci-1", Prefixes: prefixes("10.200.0.2/32")}),
		"ci-1 [10.200.0.2/32]")
	ticket := f.ticketFor(ci(trust.UnlimitedUses, "10.200.0.0/24"))
	f.wantStatus("with the keys of a member", ticket, namesake.keys, trust.EnrolRefused)

	// The issuer goes by its ledger, whatever the holder writes into the ticket.
	changed := *ticket.Parsed
	changed.Site, changed.Gateway, changed.Prefixes, changed.Permissions, changed.Admission = "one", "gw-one", two, trust.MayRelay, trust.Admission{}
	thief := &runner{keys: statetest.Must(state.NewKeys())}
	reply := f.ask(Ticket{Parsed: &changed}, thief.keys)
	thief.chain = statetest.Must(trust.DecodeChain(reply.Delegation, reply.Certificate))
	for range 3 {
		c := thief.chain.Certificate
		if c.Gateway != "ci-3" || c.Site != "ci" || !slices.Equal(c.Prefixes(), prefixes("10.200.0.3/32")) || c.Permissions != 0 ||
			!c.Ephemeral || c.NotAfter.After(f.now.Add(EphemeralLifetime)) {
			t.Fatalf("certificate: %+v", c)
		}
		f.elapse(EphemeralLifetime/2, true)
		thief.chain = statetest.Must(f.Renew(thief.chain, f.now))
	}
	wider := func(r *record.Record) { r.Routes = []meshtypes.Route{{Prefix: netip.MustParsePrefix("10.200.0.0/24")}} }
	if err := f.announce(thief, wider); !errors.Is(err, trust.ErrGrant) {
		t.Errorf("a route for the pool: %v", err)
	}
	if _, err := f.RenewAs(thief.chain, trust.IdentityKey{1}, f.now); err == nil {
		t.Error("it has rotated its keys")
	}
	if _, err := f.Renew(thief.chain, f.now.Add(leaseTime)); !errors.Is(err, trust.ErrEphemeralExpired) {
		t.Errorf("renewal after the expiry: %v", err)
	}
	f.wantJoin(ticket, "ci-4 [10.200.0.4/32]")
}

func TestCancelEndsRenewalsAlsoAfterARestore(t *testing.T) {
	f := newFounder(t).followClock()
	req := ci(5, "10.200.0.0/24")
	req.TTL = time.Minute
	ticket := f.ticketFor(req)
	backup := statetest.Must(f.local.Store.Load(fileLedger))
	r := f.wantJoin(ticket, "ci-1 [10.200.0.1/32]")
	for range (week + time.Hour) / (leaseTime - time.Minute) { // the ticket's row outlasts the week after its expiry
		f.elapse(leaseTime-time.Minute, true)
		r.chain = statetest.Must(f.Renew(r.chain, f.now))
	}
	statetest.Must(0, f.announce(r, runs))
	f.wantNoJoin("after the expiry", ticket, trust.EnrolExpired)
	if got := statetest.Must(f.CancelTicket(f.Tickets()[0].ID)); got.Members != 1 {
		t.Errorf("cancelled: %+v", got)
	}
	if _, err := f.Renew(r.chain, f.now); err == nil {
		t.Error("renewed after the cancellation")
	}
	statetest.Must(0, f.local.Revocations.Merge(statetest.Must(f.SignRevocations(f.now))))
	statetest.Must(0, f.local.Store.Save(fileLedger, backup))
	f.restart()
	if _, err := f.Renew(r.chain, f.now); err == nil || !f.local.Revocations.Revoked(r.chain) {
		t.Errorf("after a restore: renewal %v, revoked %t", err, f.local.Revocations.Revoked(r.chain))
	}
}

func TestRestoredIssuerCountsTheUsesOfRunningMembers(t *testing.T) {
	f := newFounder(t).followClock()
	ticket := f.ticketFor(ci(2, "10.200.0.0/24"))
	backup := statetest.Must(f.local.Store.Load(fileLedger))
	first := f.wantJoin(ticket, "ci-1 [10.200.0.1/32]")
	statetest.Must(0, f.local.Store.Save(fileLedger, backup))
	f.restart()
	statetest.Must(0, f.announce(first, runs))
	f.wantJoin(ticket, "ci-2 [10.200.0.2/32]")
	f.wantNoJoin("a third machine", ticket, trust.EnrolUsed)
	f.wantWarning("2 of 2 uses are spent")
}

func TestEachTermOfATicketWorksAlone(t *testing.T) {
	f := newFounder(t).followClock()
	routers := f.ticketFor(meshtypes.TicketRequest{Site: "two", Gateway: "router", Prefixes: two, Uses: 3})
	r := f.wantJoin(routers, "router-1 [10.2.0.0/16]")
	f.wantJoin(routers, "router-2 [10.2.0.0/16]")
	statetest.Must(f.CancelTicket(f.Tickets()[0].ID))
	statetest.Must(0, f.local.Revocations.Merge(statetest.Must(f.SignRevocations(f.now))))
	f.wantNoJoin("after the cancellation", routers, trust.EnrolUnknownTicket)
	if next, err := f.Renew(r.chain, f.now); err != nil || next.Certificate.Ephemeral || f.local.Revocations.Revoked(next) {
		t.Errorf("a permanent member of a cancelled ticket: %v", err)
	}

	job := f.ticketFor(meshtypes.TicketRequest{Site: "job", Ephemeral: true})
	f.wantJoin(job, "gw-job []")
	f.wantNoJoin("a second job", job, trust.EnrolUsed)

	pool := meshtypes.TicketRequest{Site: "laptops", Pool: netip.MustParsePrefix("10.9.0.0/24")}
	laptop := f.wantJoin(f.ticketFor(pool), "gw-laptops [10.9.0.1/32]")
	statetest.Must(0, f.announce(laptop, runs))
	f.elapse(24*time.Hour, true)
	f.wantJoin(f.ticketFor(pool), "gw-laptops-2 [10.9.0.2/32]")
	successor := f.wantJoin(f.ticketFor(meshtypes.TicketRequest{Site: "laptops", Gateway: "gw-laptops", Prefixes: prefixes("10.9.0.1/32")}),
		"gw-laptops [10.9.0.1/32]")
	if c := statetest.Must(f.Renew(successor.chain, f.now)).Certificate; c.Address.String() != "10.9.0.1/32" || c.Ephemeral {
		t.Errorf("certificate after a replacement and a renewal: %+v", c)
	}
}

func TestTicketThatCannotWorkIsRefused(t *testing.T) {
	f := newFounder(t).followClock()
	pool := netip.MustParsePrefix("10.9.0.0/30")
	f.ticketFor(ci(5, "10.200.0.0/24"))
	for want, req := range map[string]meshtypes.TicketRequest{
		`site: malformed: name "Two"`:      {Site: "Two"},
		`gateway: malformed: name "a_b"`:   {Site: "two", Gateway: "a_b"},
		"want 1 to 63 characters":          {Site: "two", Gateway: strings.Repeat("a", 60), Uses: 2},
		"-2 uses":                          {Site: "two", Uses: -2},
		"not both":                         {Site: "two", Pool: pool, Prefixes: two},
		"host bits":                        {Site: "two", Pool: netip.MustParsePrefix("10.9.0.1/24")},
		"prefix not allowed":               {Site: "two", Pool: netip.MustParsePrefix("127.0.0.0/24")},
		"bound to one key":                 {Site: "two", Uses: 2, For: FormatPublicKey(trust.IdentityKey{1})},
		"of an organisation":               {Site: "two", SitePrefix: "two-", Prefixes: two, Ephemeral: true},
		"for 2 permanent members":          {Site: "two", Pool: pool, Uses: 3},
		"a site of its own":                {Site: "one", Pool: pool},
		"site ci has the pool":             {Site: "ci", Prefixes: two},
		"neither replaces":                 {Site: "one", Gateway: "gw-one", Ephemeral: true},
		"belongs to the ephemeral ticket ": {Site: "two", Gateway: "ci-7"},
	} {
		if _, err := f.NewTicket(req, f.local.Self, seeds, f.now); !errors.Is(err, ErrTicketRequest) || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want ErrTicketRequest with %q", req, err, want)
		}
	}
	for _, req := range []meshtypes.TicketRequest{{Site: "two", Pool: netip.MustParsePrefix("10.1.2.0/24")},
		{Site: "two", Prefixes: prefixes("10.200.0.9/32")}} {
		if _, err := f.NewTicket(req, f.local.Self, seeds, f.now); !errors.As(err, new(*meshtypes.OverlapError)) {
			t.Errorf("%+v: %v, want an overlap", req, err)
		}
	}
}

func TestTicketInUseWarnsBeforeItExpires(t *testing.T) {
	f := newFounder(t).followClock()
	f.wantJoin(f.ticketFor(ci(trust.UnlimitedUses, "10.200.0.0/24")), "ci-1 [10.200.0.1/32]")
	f.elapse(19*time.Hour, true)
	f.wantWarning("")
	f.elapse(time.Hour, true)
	f.wantWarning("admits no member after")
}
