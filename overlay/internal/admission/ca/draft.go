package ca

import (
	"context"
	"encoding/hex"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/declared"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// An organisation file must change the ledger completely or not at all. PlanSites therefore first runs all changes on
// a draft, a copy of the ledger, where any check may still fail. The rows that the draft has written form two steps:
//
//  1. The closing step removes access: it cancels tickets, removes members and withdraws grants.
//  2. The opening step adds access: it adds grants and makes tickets.
//
// Package acl commits the closing step, puts the file's ACL into effect, and then commits the opening step.
// A new grant thus never exists without the rules that confine it.

// SitesRequest is the part of an organisation file that changes the ledger.
type SitesRequest struct {
	Sites      []meshtypes.DeclaredSite // nil: only Revoked changes the members
	Revoked    []string                 // the issuers that lose their keys, and so leave the mesh
	OnlyClose  bool                     // the plan has no opening step
	NewTickets bool                     // replace the open tickets of single gateways, and the expired tickets of pools
	TTL        time.Duration            // the lifetime of the new tickets

	Self      *state.Identity         // the gateway of this issuer
	Seeds     func() []netip.AddrPort // returns the endpoints for new tickets; called only if the plan makes a ticket
	SeedNames []string                // host names with a port, for new tickets
}

// SitesPlan is the result of a SitesRequest on a copy of the ledger.
type SitesPlan struct {
	Difference
	// Closing admits nothing that the ledger did not admit before, and Opening withdraws nothing.
	Closing, Opening Step
	NewTickets       []Ticket // for Difference.Tickets; they are valid once Opening is committed
	Grants           []meshtypes.Widened
	Readmitted       []string            // the revoked gateways among those that get a ticket
	Additions        []declared.Addition // what a rollback of the file must undo
}

// Step is a change to a ledger, in the form of the rows that a draft has written. Commit merges the rows without the checks
// of the commands, and can be repeated. The JSON form of a Step is stored.
type Step struct {
	Rows         rows              `json:"rows"`
	NextGrant    uint64            `json:"nextGrant,omitempty"`
	Events       []meshtypes.Event `json:"events,omitempty"`       // for the audit log
	Regranted    []string          `json:"regranted,omitempty"`    // the gateways that need a new certificate
	StandbySites []string          `json:"standbySites,omitempty"` // the sites with a new ticket that standbys redeem too
}

// IsEmpty reports whether the step changes nothing.
func (s Step) IsEmpty() bool { return s.Rows.size() == 0 }

// Commit merges a step into the ledger, and reports whether the ledger lacked it.
func (i *Issuer) Commit(s Step, now time.Time) (changed bool, _ error) {
	if err := s.Rows.check(); err != nil {
		return false, err
	}
	err := i.update(now, func(l *ledger) error {
		before := *l.version
		l.merge(s.Rows)
		l.nextGrant = max(l.nextGrant, s.NextGrant)
		changed = *l.version != before
		return nil
	})
	return changed && err == nil, err
}

// draft is an issuer with a copy of the ledger, which it never stores. PlanSites runs the ordinary commands, such as Remove,
// Widen and NewTicket, on a draft with all their checks. The rows that the commands write become the steps of the plan.
type draft struct {
	*Issuer
	req  SitesRequest
	now  time.Time
	plan SitesPlan
	step Step   // the events and gateways of the step in progress
	from uint64 // the version of the ledger at which that step has begun
}

// newDraft copies the ledger, and merges what the registry knows into the copy before the first step begins.
func (i *Issuer) newDraft(req SitesRequest) *draft {
	i.mu.Lock()
	l := i.ledger.clone()
	l.leaves = newLeafLeases(slices.Clone(l.leaves.all))
	i.mu.Unlock()
	d := &draft{Issuer: &Issuer{cfg: i.cfg, key: i.key, delegation: i.delegation, mu: new(sync.Mutex), ledger: l}, req: req, now: i.now()}
	d.catchUpLocked(d.now)
	d.isDraft = true
	d.from = *l.version
	return d
}

// removedInDraft reports whether i is a draft that has removed the holder of a certificate, or cancelled its ephemeral ticket.
// The registry cannot show such a removal, because the revocation is signed only after the commit.
func (i *Issuer) removedInDraft(c *trust.Certificate) bool {
	if !i.isDraft {
		return false
	}
	if c.Ephemeral {
		t := i.ledger.tickets.rows[hex.EncodeToString(c.Ticket[:])]
		return t != nil && t.Cancelled
	}
	return i.ledger.members.rows[originOf(c)].removed()
}

// heldLocked returns the prefixes of a certificate that another site cannot get. In a draft, withdrawn prefixes are left out,
// because the member is expected to fetch its next certificate before the opening step.
func (i *Issuer) heldLocked(c *trust.Certificate) []netip.Prefix {
	m := i.ledger.members.rows[originOf(c)]
	if !i.isDraft || m == nil {
		return c.Prefixes()
	}
	return slices.DeleteFunc(slices.Clone(c.Prefixes()), func(p netip.Prefix) bool { return m.Grants[p].withdrawn() })
}

// PlanSites runs a request on a copy of the ledger, and changes nothing.
func (i *Issuer) PlanSites(ctx context.Context, req SitesRequest) (SitesPlan, error) {
	d := i.newDraft(req)
	before := d.admittedLocked(d.now)
	var err error
	if d.plan.Difference, err = before.compare(req); err != nil {
		return SitesPlan{}, err
	}
	narrower, further := before.splitGrants(d.plan.Granted)
	if err := d.runClosing(ctx, narrower); err != nil {
		return SitesPlan{}, err
	}
	d.plan.Closing = d.endStep()
	if req.OnlyClose {
		return d.plan, nil
	}
	if err := d.runOpening(ctx, further); err != nil {
		return SitesPlan{}, err
	}
	d.plan.Opening = d.endStep()
	d.plan.Additions = declared.Additions(before.sites(), d.admittedLocked(d.now).sites())
	return d.plan, nil
}

// splitGrants divides new grants between the two steps. narrower has the prefixes that lie within a present grant of their
// gateway. Those prefixes give no new access, and belong in the same certificate that withdraws the wider prefix.
// further has all other prefixes and the roles, for the opening step.
func (a admitted) splitGrants(granted []meshtypes.DeclaredGateway) (narrower, further []meshtypes.DeclaredGateway) {
	for _, g := range granted {
		outside := cidr.Without(g.Prefixes, a.members[g.Name].Prefixes) // the new prefixes that no present grant covers
		within := declared.GrantsWithout(g, meshtypes.DeclaredGateway{Prefixes: outside}).Prefixes
		narrower = append(narrower, meshtypes.DeclaredGateway{Name: g.Name, Prefixes: within})
		g.Prefixes = outside
		further = append(further, g)
	}
	return slices.DeleteFunc(narrower, declared.HasNoGrants), slices.DeleteFunc(further, declared.HasNoGrants)
}

// endStep returns the step in progress with the rows that have changed since its start, and begins the next step.
func (d *draft) endStep() Step {
	step := d.step
	step.Rows = d.ledger.between(d.from, *d.ledger.version)
	step.NextGrant = d.ledger.nextGrant
	d.step = Step{}
	d.from = *d.ledger.version
	return step
}

// audit adds events to the step in progress. They reach the audit log when the step is committed.
func (d *draft) audit(events ...meshtypes.Event) { d.step.Events = append(d.step.Events, events...) }

// each calls change for the items of a list, until the first error or the end of ctx.
func each[T any](ctx context.Context, items []T, change func(T) error) error {
	for _, item := range items {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := change(item); err != nil {
			return err
		}
	}
	return nil
}

// runClosing runs the closing step: it cancels tickets, deletes pools, removes members and withdraws grants.
// It also declares the pools of the file and grants the narrower prefixes, because neither gives new access.
func (d *draft) runClosing(ctx context.Context, narrower []meshtypes.DeclaredGateway) error {
	for _, t := range d.plan.Cancelled {
		d.ledger.cancel(t.ID)
		d.audit(CancelledEvent(t))
	}
	for _, p := range d.plan.DeletedPools {
		d.ledger.setPool(p, true, d.now) // deletes the pool
	}
	if err := each(ctx, d.plan.Removed, d.remove); err != nil {
		return err
	}
	if err := each(ctx, d.plan.Withdrawn, d.withdraw); err != nil {
		return err
	}
	for _, s := range d.req.Sites {
		for _, p := range s.Pools {
			d.ledger.setPool(declared.SitePool{Site: s.Name, DeclaredPool: p}, false, d.now) // declares the pool
		}
	}
	return each(ctx, narrower, d.grant)
}

// runOpening runs the opening step: it adds the further grants, and makes the new tickets.
func (d *draft) runOpening(ctx context.Context, further []meshtypes.DeclaredGateway) error {
	if err := each(ctx, further, d.grant); err != nil || len(d.plan.Tickets) == 0 {
		return err
	}
	revoked := d.ledger.removedGateways()
	seeds := d.req.Seeds()
	return each(ctx, d.plan.Tickets, func(r meshtypes.TicketRequest) error {
		if r.Uses == 0 && revoked[r.Gateway] { // A single-use ticket brings back the name of a removed gateway.
			d.plan.Readmitted = append(d.plan.Readmitted, r.Gateway)
		}
		if err := d.newTicket(r, seeds); err != nil {
			return fmt.Errorf("ticket for %s: %w", r.Gateway, err)
		}
		return nil
	})
}

func (d *draft) remove(m Member) error {
	if _, err := d.Remove(m.Gateway, d.req.Self.Certificate().Identity, d.now); err != nil {
		return fmt.Errorf("gateway %s is in no site: %w", m.Gateway, err)
	}
	d.audit(m.RemovedEvent())
	return nil
}

func requestFor(g meshtypes.DeclaredGateway) meshtypes.WidenRequest {
	return meshtypes.WidenRequest{
		Gateway: g.Name, Prefixes: g.Prefixes, Roles: meshtypes.Roles{Relay: g.Relay, Exit: g.Exit, Domains: g.Domains},
	}
}

func (d *draft) withdraw(lost meshtypes.DeclaredGateway) error {
	change, _, err := d.Narrow(requestFor(lost))
	if err != nil {
		return fmt.Errorf("gateway %s: %w", lost.Name, err)
	}
	d.step.Regranted = append(d.step.Regranted, change.Gateway)
	d.audit(WithdrawnEvents(change, lost.Prefixes)...)
	change.ChangedRoles = meshtypes.Roles{} // A withdrawn role needs no change to the gateway's configuration, so the plan omits the role.
	d.plan.Grants = append(d.plan.Grants, change)
	return nil
}

func (d *draft) grant(gained meshtypes.DeclaredGateway) error {
	change, _, err := d.Widen(requestFor(gained), d.now)
	if err != nil {
		return fmt.Errorf("gateway %s: %w", gained.Name, err)
	}
	d.step.Regranted = append(d.step.Regranted, change.Gateway)
	d.audit(GrantedEvents(change)...)
	d.plan.Grants = append(d.plan.Grants, change)
	return nil
}

func (d *draft) newTicket(r meshtypes.TicketRequest, seeds []netip.AddrPort) error {
	if r.Pool.IsValid() && d.cfg.Registry != nil {
		if err := CheckPool(r.Pool, d.cfg.Registry.Members()); err != nil {
			return err
		}
	}
	r.TTL = d.req.TTL
	ticket, err := d.NewTicket(r, d.req.Self, seeds, d.now, d.req.SeedNames...)
	if err != nil {
		return err
	}
	t := ticket.Parsed
	d.plan.NewTickets = append(d.plan.NewTickets, ticket)
	if t.Ephemeral && t.Reusable() {
		d.step.StandbySites = append(d.step.StandbySites, t.Site)
	}
	d.audit(ticket.MadeEvent())
	return nil
}
