package ca

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// member is the row of a gateway, under the identity with which it joined. With Removed or Replaced it is a tombstone.
type member struct {
	terms
	Generation uint64                 `json:"generation,omitempty"` // the highest that was signed
	Until      time.Time              `json:"until,omitzero"`       // the latest expiry of its certificates
	Ran        bool                   `json:"ran,omitempty"`        // it has shown a certificate
	Grants     map[netip.Prefix]grant `json:"grants,omitempty"`
	Roles      roleTable              `json:"roles,omitempty"` // overrides terms.Relay

	// Each of these is the last term (see termOf) in which the gateway did so, or zero.
	Issued     uint32 `json:"issued,omitempty"`     // it had an issuing key
	HandedOver uint32 `json:"handedOver,omitempty"` // a later issuer has the tombstones of its ledger of that term
	Removed    uint32 `json:"removed,omitempty"`    // it was removed, or it left
	Replaced   uint32 `json:"replaced,omitempty"`   // another machine ran with its name
	Recovered  uint32 `json:"recovered,omitempty"`  // it replaced the root CA key, which voids earlier tombstones of it

	Ended time.Time `json:"ended,omitzero"` // when it became a tombstone
}

// terms are what a member's certificate says: the latest that it has shown, or its first. One that was only signed
// does not count, because the member may never have received it.
type terms struct {
	From     uint64 `json:"from,omitempty"` // the generation of that certificate
	Gateway  string `json:"gateway,omitempty"`
	Site     string `json:"site,omitempty"`
	Identity key    `json:"identity,omitzero"`
	Relay    bool   `json:"relay,omitempty"`
}

// termOf numbers the root CA keys from 1, so that zero means never.
func termOf(d *trust.Delegation) uint32 { return d.Epoch + 1 }

func (m *member) join(other *member) *member {
	out := &member{
		terms: m.terms, Generation: max(m.Generation, other.Generation), Until: latest(m.Until, other.Until), Ran: m.Ran || other.Ran,
		Issued: max(m.Issued, other.Issued), HandedOver: max(m.HandedOver, other.HandedOver),
		Removed: max(m.Removed, other.Removed), Replaced: max(m.Replaced, other.Replaced), Recovered: max(m.Recovered, other.Recovered),
		Ended: latest(m.Ended, other.Ended), Grants: cloned(m.Grants), Roles: m.Roles.join(other.Roles),
	}
	order := cmp.Or(
		cmp.Compare(other.From, m.From),
		bytes.Compare(m.Identity[:], other.Identity[:]),
		cmp.Compare(other.Gateway, m.Gateway),
		cmp.Compare(other.Site, m.Site),
		compareBools(other.Relay, m.Relay),
	)
	if order > 0 {
		out.terms = other.terms
	}
	for p, g := range other.Grants {
		out.Grants[p] = out.Grants[p].join(g)
	}
	return out
}

func (m *member) removed() bool { return m != nil && m.Removed > m.Recovered }
func (m *member) ended() bool   { return m != nil && max(m.Removed, m.Replaced) > m.Recovered }
func (m *member) live() bool    { return m != nil && !m.ended() }

// outranks is record.Record.Supersedes for two members with one name.
func (m *member) outranks(other *member) bool {
	return cmp.Or(cmp.Compare(m.Generation, other.Generation), bytes.Compare(other.Identity[:], m.Identity[:])) > 0
}

// prefixes returns the grants that are not withdrawn, sorted.
func (m *member) prefixes() (out []netip.Prefix) {
	for p, g := range m.Grants {
		if !g.withdrawn() {
			out = append(out, p)
		}
	}
	return cidr.Sorted(out)
}

// grant is the state of one prefix of a member.
type grant struct {
	// Turn is odd if the prefix is withdrawn. The higher turn wins, with all other fields.
	Turn uint32 `json:"turn,omitempty"`
	// Number is the grant number in certificates; of a withdrawn prefix, the highest one that is withdrawn.
	// Zero means unknown.
	Number uint64    `json:"number,omitempty"`
	Shown  uint64    `json:"shown,omitempty"` // a generation in which the member had it; zero: it has yet to fetch it
	At     time.Time `json:"at,omitzero"`     // of the withdrawal; see ledger.renewWithdrawals
}

func (g grant) withdrawn() bool { return g.Turn%2 == 1 }

func (g grant) join(other grant) grant {
	switch {
	case g.Turn > other.Turn:
		return g
	case g.Turn < other.Turn:
		return other
	}
	number := max(g.Number, other.Number)
	if !g.withdrawn() && g.Number != 0 && other.Number != 0 {
		number = min(g.Number, other.Number) // the lower one wins conflicts
	}
	return grant{Turn: g.Turn, Number: number, Shown: max(g.Shown, other.Shown), At: latest(g.At, other.At)}
}

// nextTurn is the turn of an operator's change. It follows the clock, so that the later of two changes wins even if
// its issuer did not know of the earlier one.
func (g grant) nextTurn(withdrawn bool, now time.Time) uint32 {
	turn := max(g.Turn+1, 2*uint32(max(0, now.Unix()/60)))
	if (turn%2 == 1) != withdrawn {
		turn++
	}
	return turn
}

// ledgerTicket is the row of a ticket. Fields above the blank line never change.
type ledgerTicket struct {
	Gateway    string         `json:"gateway"`
	Site       string         `json:"site"`
	Prefixes   []netip.Prefix `json:"prefixes"`
	Relay      bool           `json:"relay,omitempty"`
	Key        []byte         `json:"key"` // the ticket's public key
	Expiry     time.Time      `json:"expiry"`
	Bound      []byte         `json:"bound,omitempty"`      // the only identity that may redeem it
	SitePrefix string         `json:"sitePrefix,omitempty"` // of an organisation, whose name is Site
	Owner      string         `json:"owner,omitempty"`      // the ID of the ledger that has made it
	By         key            `json:"by,omitzero"`          // the member that has that ledger
	Made       time.Time      `json:"made,omitzero"`        // of a reusable one
	Roles      []trust.Role   `json:"roles,omitempty"`      // other than Relay
	trust.Admission

	Identity    []byte    `json:"identity,omitempty"` // the identity that redeemed it
	Redeemed    time.Time `json:"redeemed,omitzero"`
	Certificate []byte    `json:"certificate,omitempty"` // what that identity was given
	Cancelled   bool      `json:"cancelled,omitempty"`
	// Joins counts the uses of a ticket with an Admission. That has no Identity, and is Redeemed with its last use.
	Joins uint64 `json:"joins,omitempty"`
	// Standby is nil if only the owner redeems the ticket.
	Standby *standbyKeys `json:"standby,omitempty"`
}

func (t *ledgerTicket) join(other *ledgerTicket) *ledgerTicket {
	out := *t
	out.Standby = t.Standby.join(other.Standby)
	out.Cancelled = t.Cancelled || other.Cancelled
	out.Joins = max(t.Joins, other.Joins)
	order := cmp.Or(
		compareBools(other.Identity != nil, t.Identity != nil),
		compareBools(other.Certificate != nil, t.Certificate != nil),
		other.Redeemed.Compare(t.Redeemed),
		bytes.Compare(other.Identity, t.Identity),
		bytes.Compare(other.Certificate, t.Certificate),
	)
	if order > 0 {
		out.Identity = other.Identity
		out.Redeemed = other.Redeemed
		out.Certificate = other.Certificate
	}
	return &out
}

// plain reports whether the ticket is for one permanent gateway with its prefixes, as all are in release 0.2.0.
func (t *ledgerTicket) plain() bool { return t.Admission == trust.Admission{} }

// organisation is the row of another organisation, under its name. It reserves the organisation's names and
// addresses while none of its gateways has a valid certificate.
type organisation struct {
	SitePrefix string         `json:"sitePrefix"`
	Ranges     []netip.Prefix `json:"ranges"`
}

func (o organisation) join(other organisation) organisation {
	return organisation{max(o.SitePrefix, other.SitePrefix), cidr.Normalize(slices.Concat(o.Ranges, other.Ranges))}
}

// removedName is all that release 0.2.0 kept of a removed gateway, under its name.
type removedName struct {
	Generation uint64    `json:"generation"`     // the last of the removed gateway
	Since      time.Time `json:"since,omitzero"` // when this release first saw it
}

func (r removedName) join(other removedName) removedName {
	return removedName{max(r.Generation, other.Generation), latest(r.Since, other.Since)}
}

// flag is a row that is set once.
type flag bool

func (f flag) join(other flag) flag { return f || other }

// key is an identity key, in JSON as base64.
type key trust.IdentityKey

func (k key) MarshalText() ([]byte, error) { return base64.StdEncoding.AppendEncode(nil, k[:]), nil }

func (k *key) UnmarshalText(text []byte) error {
	identity, err := ParsePublicKey(string(text))
	*k = key(identity)
	return err
}

// originOf returns the identity with which the holder of a certificate joined.
func originOf(c *trust.Certificate) key { return key(cmp.Or(c.Origin, c.Identity)) }

func latest(a, b time.Time) time.Time { return state.Latest(a, b).UTC() }

func compareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// cloned is maps.Clone, but never returns nil.
func cloned[K comparable, V any](m map[K]V) map[K]V { return maps.Collect(maps.All(m)) }
