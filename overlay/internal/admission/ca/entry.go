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

// Issuers change their ledgers independently, even during a partition, and exchange the rows later. Each kind of row
// therefore has a join method, which merges two versions of a row. The result must not depend on the order of the merges.
// A field thus never goes back: counters and times rise, flags stay set, and a change is undone only by a higher counter.

// member is the row of a gateway, under the identity with which the gateway joined. The package comment lists its states.
type member struct {
	certFields
	Generation uint64                 `json:"generation,omitempty"` // the highest generation that was signed
	Until      time.Time              `json:"until,omitzero"`       // the latest expiry of its certificates
	Ran        bool                   `json:"ran,omitempty"`        // the gateway has shown a certificate
	Grants     map[netip.Prefix]grant `json:"grants,omitempty"`
	Roles      roleTable              `json:"roles,omitempty"` // overrides certFields.Relay

	// Each of these fields is the last term (see termOf) in which the event happened, or zero if it never happened.
	Issued     uint32 `json:"issued,omitempty"`     // the gateway had an issuing key
	HandedOver uint32 `json:"handedOver,omitempty"` // after a recovery, an issuer has fetched the tombstones that this gateway had as issuer
	Removed    uint32 `json:"removed,omitempty"`    // the gateway was removed, or left
	Replaced   uint32 `json:"replaced,omitempty"`   // another machine ran with its name
	Recovered  uint32 `json:"recovered,omitempty"`  // the gateway replaced the root CA key, which cancels Removed and Replaced

	Ended time.Time `json:"ended,omitzero"` // when the row became a tombstone
}

// certFields are copied from the latest certificate that a member has shown, or else from its first certificate.
// A renewal that was only signed does not count, because the member may never have received the renewal.
type certFields struct {
	From     uint64 `json:"from,omitempty"` // the generation of that certificate
	Gateway  string `json:"gateway,omitempty"`
	Site     string `json:"site,omitempty"`
	Identity key    `json:"identity,omitzero"`
	Relay    bool   `json:"relay,omitempty"`
}

// termOf returns the term of the root CA key that signed d. Terms number the root CA keys from 1, whereas epochs
// begin at 0, so that a zero in a row means "never".
func termOf(d *trust.Delegation) uint32 { return d.Epoch + 1 }

// join merges two rows of one member. Counters and times take the higher value, and the certFields come from the later
// certificate. The comparisons after From only make all issuers decide a tie alike.
func (m *member) join(other *member) *member {
	out := &member{
		certFields: m.certFields,
		Generation: max(m.Generation, other.Generation),
		Until:      latest(m.Until, other.Until),
		Ran:        m.Ran || other.Ran,
		Grants:     cloned(m.Grants),
		Roles:      m.Roles.join(other.Roles),
		Issued:     max(m.Issued, other.Issued),
		HandedOver: max(m.HandedOver, other.HandedOver),
		Removed:    max(m.Removed, other.Removed),
		Replaced:   max(m.Replaced, other.Replaced),
		Recovered:  max(m.Recovered, other.Recovered),
		Ended:      latest(m.Ended, other.Ended),
	}
	order := cmp.Or(
		cmp.Compare(other.From, m.From),
		bytes.Compare(m.Identity[:], other.Identity[:]),
		cmp.Compare(other.Gateway, m.Gateway),
		cmp.Compare(other.Site, m.Site),
		compareBools(other.Relay, m.Relay),
	)
	if order > 0 {
		out.certFields = other.certFields
	}
	for p, g := range other.Grants {
		out.Grants[p] = out.Grants[p].join(g)
	}
	return out
}

// These methods test the states of the package comment. A nil row, of an unknown gateway, is in none of the states.

func (m *member) removed() bool { return m != nil && m.Removed > m.Recovered }
func (m *member) ended() bool   { return m != nil && max(m.Removed, m.Replaced) > m.Recovered }
func (m *member) live() bool    { return m != nil && !m.ended() }

// outranks reports whether m wins if m and other have the same name. The higher generation wins, then the lower identity
// key, as in record.Record.Supersedes.
func (m *member) outranks(other *member) bool {
	return cmp.Or(cmp.Compare(m.Generation, other.Generation), bytes.Compare(other.Identity[:], m.Identity[:])) > 0
}

// succeeds reports whether m was certified in order to replace old, which has the same name and which m outranks.
// Otherwise two partitioned issuers have assigned the name independently.
//
// A successor begins successorLead generations ahead. Renewals of the old machine reduce that lead, and members with
// independent certificates differ only by their renewals. Half of successorLead separates the two cases.
func (m *member) succeeds(old *member) bool { return m.Generation-old.Generation > successorLead/2 }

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
	// Turn increases with each grant and withdrawal of the prefix. Turn is even while the prefix is granted, and odd
	// while the prefix is withdrawn. In a join, the grant with the higher turn replaces the other grant entirely.
	Turn uint32 `json:"turn,omitempty"`
	// Number is the grant number in certificates; after a withdrawal, the highest number that is withdrawn.
	// Zero means unknown.
	Number uint64    `json:"number,omitempty"`
	Shown  uint64    `json:"shown,omitempty"` // the highest shown generation with the prefix; zero if there is none
	At     time.Time `json:"at,omitzero"`     // the time of the withdrawal; see ledger.renewWithdrawals
	After  uint64    `json:"after,omitempty"` // the Number of the withdrawal that this grant has ended; zero if there was none
}

func (g grant) withdrawn() bool { return g.Turn%2 == 1 }

// asWithdrawn returns the withdrawal that directly follows g, which must be granted.
func (g grant) asWithdrawn(now time.Time) grant {
	return grant{Turn: g.Turn + 1, Number: g.Number, At: now.UTC()}
}

// asGrantedAgain returns the grant that directly follows g, which must be withdrawn.
func (g grant) asGrantedAgain(number uint64) grant { return grant{Turn: g.Turn + 1, Number: number} }

// join keeps the grant with the higher turn. Within one turn, a granted prefix keeps the lowest known number,
// and a withdrawal keeps the highest number.
func (g grant) join(other grant) grant {
	switch {
	case g.Turn > other.Turn:
		return g
	case g.Turn < other.Turn:
		return other
	}
	number := max(g.Number, other.Number)
	if !g.withdrawn() && g.Number != 0 && other.Number != 0 {
		number = min(g.Number, other.Number) // the lower number wins conflicts
	}
	return grant{
		Turn: g.Turn, Number: number, Shown: max(g.Shown, other.Shown), At: latest(g.At, other.At), After: max(g.After, other.After),
	}
}

// nextTurn returns the turn for an operator's withdrawal or grant. The turn is at least twice the Unix time in minutes,
// so that the later of two changes wins even if its issuer did not know of the earlier change.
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
	Bound      []byte         `json:"bound,omitempty"`      // the only identity that may redeem the ticket
	SitePrefix string         `json:"sitePrefix,omitempty"` // set if the ticket admits an organisation, whose name is then Site
	Owner      string         `json:"owner,omitempty"`      // the ID of the ledger of the issuer that has made the ticket
	By         key            `json:"by,omitzero"`          // the origin of that issuer's gateway
	Made       time.Time      `json:"made,omitzero"`        // when the ticket was made; set only if the ticket is reusable
	Roles      []trust.Role   `json:"roles,omitempty"`      // the roles other than Relay
	// Admission says how many gateways the ticket admits, and whether they are ephemeral, pooled or leaves.
	trust.Admission

	Identity    []byte    `json:"identity,omitempty"` // the identity that redeemed it
	Redeemed    time.Time `json:"redeemed,omitzero"`
	Certificate []byte    `json:"certificate,omitempty"` // what that identity was given
	Cancelled   bool      `json:"cancelled,omitempty"`
	// Joins counts the uses of a ticket with an Admission. Such a ticket has no Identity, and its last use sets Redeemed.
	Joins uint64 `json:"joins,omitempty"`
	// Standby is nil if only the owner redeems the ticket.
	Standby *standbyKeys `json:"standby,omitempty"`
}

// join merges the fields that can change after a ticket is made.
// Identity, Redeemed and Certificate come together from one of the two rows. A row with an identity wins. If that does not
// decide, a row with a certificate wins, and then the row with the later redemption.
// The further comparisons only make all issuers decide a tie alike.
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

// plain reports whether the ticket is neither reusable, ephemeral nor pooled.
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

// removedName is all that a legacyLedger has kept of a removed gateway, under its name.
type removedName struct {
	Generation uint64    `json:"generation"`     // the last generation of the removed gateway
	Since      time.Time `json:"since,omitzero"` // when an issuer first saw the row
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

// compareBools is cmp.Compare with false before true.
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
