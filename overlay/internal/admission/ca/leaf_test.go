package ca

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func leafTicket(pool string) meshtypes.TicketRequest {
	return meshtypes.TicketRequest{Site: "app", Uses: trust.UnlimitedUses, Leaf: true, Pool: netip.MustParsePrefix(pool)}
}

func TestRenewalsOfLeavesWriteOnceAMinuteAndOutlastARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFounder(t).followClock()
		wait := func(d time.Duration) { time.Sleep(d); f.elapse(d, true) }
		ticket := f.ticketFor(leafTicket("10.200.0.1/32"))
		r := f.wantJoin(ticket, "app-1 [10.200.0.1/32]")
		wait(EphemeralLifetime - time.Minute)
		statetest.Must(f.Renew(r.chain, f.now))
		wait(time.Minute)
		f.local.Store.Full.Store(true)
		next, err := f.Renew(r.chain, f.now)
		if err != nil || !next.Certificate.Leaf {
			t.Fatalf("renewal with a full disk: %v", err)
		}
		f.local.Store.Full.Store(false)
		time.Sleep(EphemeralLifetime) // the issuer is down
		f.now = f.now.Add(EphemeralLifetime)
		f.restart()
		wait(trust.EphemeralTolerance - time.Second)
		f.wantNoJoin("while the renewed certificate is valid", ticket, trust.EnrolExhausted)
		if r, err := f.PlanRemoval("app-1", trust.IdentityKey{}); err != nil || len(r.Members) != 1 {
			t.Errorf("removal of a leaf without a record: %+v, %v", r, err)
		}
		wait(time.Minute)
		f.wantJoin(ticket, "app-1 [10.200.0.1/32]")
		if _, err := f.Renew(next, f.now); err == nil {
			t.Error("an expired leaf was renewed")
		}
	})
}

func TestJoinWritesNoMoreWithManyLeavesAndTheirLeasesOutlastARestart(t *testing.T) {
	f := newFounder(t).followClock()
	ticket := f.ticketFor(leafTicket("10.200.0.0/24"))
	join := func(n int) *runner { return f.wantJoin(ticket, fmt.Sprintf("app-%d [10.200.0.%[1]d/32]", n)) }
	var runners []*runner
	var sizes []int
	for n := range 3*maxRecentLeaves + 2 {
		runners, sizes = append(runners, join(n+1)), append(sizes, len(statetest.Must(f.local.Store.Load(fileLedger))))
	}
	if first, all := slices.Max(sizes[:maxRecentLeaves]), slices.Max(sizes); all > first*11/10 {
		t.Errorf("a join wrote up to %d bytes at first, and then %d", first, all)
	}
	f.restart()
	join(len(runners) + 1)
	f.elapse(time.Minute, true)
	if _, chain := f.redeem(ticket, runners[0].keys); chain.Certificate.Gateway != "app-1" {
		t.Errorf("a repeated join gives %s", chain.Certificate.Gateway)
	}
	statetest.Must(f.Renew(runners[1].chain, f.now))
	f.restart()
	f.elapse(leaseTime-time.Minute, true)
	join(len(runners) + 2) // any leaf may have renewed before the restart
	statetest.Must(f.Renew(statetest.Must(f.Renew(runners[2].chain, f.now.Add(-time.Minute))), f.now))
	f.elapse(3*time.Minute, true)
	join(1)
	join(2)
	join(4)
}

func TestRecordOfALeafHoldsItsAddressWhenTheLeasesAreDamaged(t *testing.T) {
	f := newFounder(t).followClock()
	ticket := f.ticketFor(leafTicket("10.200.0.0/24"))
	first := f.wantJoin(ticket, "app-1 [10.200.0.1/32]")
	for range maxRecentLeaves {
		f.redeem(ticket, statetest.Must(state.NewKeys()))
	}
	statetest.Must(f.Renew(first.chain, f.now))
	statetest.Must(0, f.local.Store.Save(fileLeaves, []byte("[{")))
	f.restart()
	f.wantWarning("issuer.leaves")
	statetest.Must(0, f.announce(first, runs))
	f.wantJoin(ticket, "app-2 [10.200.0.2/32]")
	for range maxRecentLeaves {
		f.redeem(ticket, statetest.Must(state.NewKeys()))
	}
	f.wantWarning("issuer.leaves") // the new file lacks the lost leases too
	var overlap *meshtypes.OverlapError
	if _, err := f.NewTicket(meshtypes.TicketRequest{Site: "two", Prefixes: first.chain.Certificate.Prefixes()}, f.local.Self, seeds,
		f.now); !errors.As(err, &overlap) {
		t.Errorf("a ticket for the address of a leaf: %v", err)
	}
}

func TestLeafOfACancelledTicketIsNotRenewed(t *testing.T) {
	f := newFounder(t).followClock()
	ticket := f.ticketFor(leafTicket("10.200.0.0/16"))
	r := f.wantJoin(ticket, "app-1 [10.200.0.1/32]")
	if got := ticket.Parsed.Slots(ticket.Parsed.Prefixes); got != trust.MaxLeafSlots {
		t.Errorf("the ticket has %d slots", got)
	}
	statetest.Must(f.CancelTicket(f.Tickets()[0].ID))
	if _, err := f.Renew(r.chain, f.now); err == nil {
		t.Error("no error")
	}
}

func TestJoinRefusesACertificateOfAnotherKindThanTheTicket(t *testing.T) {
	f := newFounder(t).followClock()
	ticket := f.ticketFor(leafTicket("10.200.0.0/16"))
	c := *f.wantJoin(ticket, "app-1 [10.200.0.1/32]").chain.Certificate
	c.Leaf = false
	reply := f.grantReply(statetest.Must(c.Sign(f.local.Self.Mesh, f.delegation, f.key)).Raw())
	if _, err := trust.VerifyReply(ticket.Parsed, c.Identity, &reply); !errors.Is(err, trust.ErrTicketMismatch) {
		t.Errorf("got %v", err)
	}
}
