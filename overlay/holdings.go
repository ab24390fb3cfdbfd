package overlay

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// Member is a gateway that was certified here. JSON-stable.
type Member struct {
	Gateway  string         `json:"gateway"`
	Site     string         `json:"site"`
	ID       string         `json:"id"`
	Prefixes []netip.Prefix `json:"prefixes"`
	Relay    bool           `json:"relay,omitempty"`
	Issuer   bool           `json:"issuer,omitempty"`
	// NotAfter is the end of the certificate that it runs with; missing if it never ran, or
	// not for longer than that lived.
	NotAfter time.Time `json:"notAfter,omitzero"`

	identity   trust.IdentityKey
	origin     trust.IdentityKey
	generation uint64
}

// TicketStatus is what is kept of a ticket; nobody can join with that. JSON-stable.
type TicketStatus struct {
	ID       string         `json:"id"`
	Gateway  string         `json:"gateway"`
	Site     string         `json:"site"`
	Prefixes []netip.Prefix `json:"prefixes"`
	Expiry   time.Time      `json:"expiry"`
	Used     time.Time      `json:"used,omitzero"`
}

// ErrUnknownTicket says that no ticket of this gateway is meant, or more than one.
var ErrUnknownTicket = errors.New("unknown ticket")

// members are those of the ledger, and those that only their records tell of: the ledger may be
// from a backup, and a gateway that was replaced runs until its successor does.
func (i *issuer) members() []Member {
	i.mu.Lock()
	defer i.mu.Unlock()
	all := make(map[trust.IdentityKey]Member)
	for name, g := range i.ledger.Gateways {
		var identity trust.IdentityKey
		copy(identity[:], g.Identity)
		all[identity] = Member{Gateway: name, Site: g.Site, Prefixes: slices.Clone(g.Prefixes), Relay: g.Relay, generation: g.Generation, origin: g.Origin, Issuer: g.Issuer}
	}
	for _, r := range i.standing() {
		if c := r.Chain.Certificate; r.Chain.Delegation.Kin(i.delegation) {
			noted := all[c.Identity]
			if i.vouchesLocked(r.Chain) {
				noted.generation = max(noted.generation, c.Generation)
			}
			all[c.Identity] = Member{
				Gateway: c.Gateway, Site: c.Site, Prefixes: normal(slices.Concat(noted.Prefixes, grantsOf(c))),
				Relay: c.Permissions&trust.MayRelay != 0, NotAfter: c.NotAfter, Issuer: r.Issues || noted.Issuer, origin: c.Origin, generation: noted.generation,
			}
		}
	}
	out := make([]Member, 0, len(all))
	for identity, m := range all {
		m.identity, m.ID = identity, trust.IDOf(i.root.ID(), identity).String()
		out = append(out, m)
	}
	slices.SortFunc(out, func(a, b Member) int {
		return cmp.Or(cmp.Compare(a.Site, b.Site), cmp.Compare(a.Gateway, b.Gateway), cmp.Compare(a.generation, b.generation))
	})
	return out
}

func (i *issuer) tickets() []TicketStatus {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.ticketsLocked()
}

func (i *issuer) ticketsLocked() []TicketStatus {
	out := make([]TicketStatus, 0, len(i.ledger.Tickets))
	for id, t := range i.ledger.Tickets {
		var raw [16]byte
		_, _ = hex.Decode(raw[:], []byte(id[:min(len(id), 2*len(raw))])) // else no certificate names it
		_, used := i.redeemer(t, raw)
		out = append(out, TicketStatus{ID: id, Gateway: t.Gateway, Site: t.Site, Prefixes: slices.Clone(t.Prefixes), Expiry: t.Expiry, Used: used})
	}
	slices.SortFunc(out, func(a, b TicketStatus) int { return cmp.Or(a.Expiry.Compare(b.Expiry), cmp.Compare(a.ID, b.ID)) })
	return out
}

// cancel makes the ticket void whose ID begins like that.
func (i *issuer) cancel(id string) (TicketStatus, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	meant := slices.DeleteFunc(i.ticketsLocked(), func(t TicketStatus) bool { return id == "" || !strings.HasPrefix(t.ID, id) })
	switch {
	case len(meant) != 1:
		return TicketStatus{}, fmt.Errorf("%w: the IDs of %d begin with %q", ErrUnknownTicket, len(meant), id)
	case !meant[0].Used.IsZero():
		return meant[0], fmt.Errorf("%w: it made gateway %s", ErrTicketUsed, meant[0].Gateway)
	}
	return meant[0], i.changeLocked(func(l *ledger) { delete(l.Tickets, meant[0].ID) })
}

// changeLocked puts entries into the ledger or takes them out, if that gets to the disk.
func (i *issuer) changeLocked(change func(*ledger)) error {
	next := *i.ledger
	next.Gateways, next.Tickets, next.Removed = cloned(next.Gateways), cloned(next.Tickets), cloned(next.Removed)
	next.Grants, next.Promised, next.Carried = cloned(next.Grants), cloned(next.Promised), cloned(next.Carried)
	change(&next)
	if err := next.save(i.store); err != nil {
		return err
	}
	i.ledger = &next
	return nil
}

// cloned is never nil.
func cloned[K comparable, V any](m map[K]V) map[K]V { return maps.Collect(maps.All(m)) }

// revocation withdraws all certificates of a member.
func (i *issuer) revocation(m Member, now time.Time) ([]byte, error) {
	return trust.Revocation{
		Kind: trust.RevokeIdentity, Target: m.identity[:], Delegation: i.delegation,
		// It may hold a newer one than it has shown, made while the clock here was ahead.
		KeepUntil: latest(m.NotAfter, now.Add(certificateLifetime)).Add(certificateLead + trust.Tolerance).Truncate(time.Second),
		Number:    uint64(max(1, now.Unix())), // ascends also if the ledger is lost
	}.Sign(i.root.ID(), i.key)
}

// release frees the names and prefixes of members that were revoked, and voids tickets.
func (i *issuer) release(members []Member, tickets []TicketStatus) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.changeLocked(func(l *ledger) {
		for _, t := range tickets {
			delete(l.Tickets, t.ID)
		}
		for _, m := range members {
			if g := l.Gateways[m.Gateway]; g.is(m.identity) {
				m.generation = max(m.generation, g.Generation)
				delete(l.Gateways, m.Gateway)
			}
			delete(l.Promised, trust.IDOf(i.root.ID(), m.identity).String())
			l.Removed[m.Gateway] = max(l.Removed[m.Gateway], m.generation)
			maps.DeleteFunc(l.Tickets, func(_ string, t *ledgerTicket) bool { return t.Gateway == m.Gateway })
		}
	})
}
