package meshtypes

import (
	"net/netip"
	"time"
)

// TicketRequest says what a ticket is for. JSON-stable.
type TicketRequest struct {
	// Site is the site of the new gateway. Required.
	Site string `json:"site"`
	// Gateway is the name of the new gateway. Empty means a free name: "gw-" and the site, then with "-2", "-3" and so on.
	// If a gateway already has the name, the new gateway replaces it when the ticket is redeemed.
	Gateway string `json:"gateway,omitempty"`
	// Prefixes are what the gateway may announce, at most 64.
	Prefixes []netip.Prefix `json:"prefixes"`
	// TTL is how long the ticket can be redeemed; zero means DefaultTicketTTL.
	TTL time.Duration `json:"ttlNanos,omitempty"`
	// Relay permits the gateway to forward packets between two others.
	Relay bool `json:"relay,omitempty"`
	// For binds the ticket to one identity key, in base64; empty means the first gateway that presents it.
	For string `json:"for,omitempty"`
	// SitePrefix, if set, makes a ticket that creates a new organisation. Site is then the organisation's name, Prefixes are
	// its address ranges, and its site names begin with SitePrefix. The gateway that joins with the ticket is the
	// organisation's first issuer. The root CA key must stay on this gateway until that gateway has joined.
	SitePrefix string `json:"sitePrefix,omitempty"`

	// Uses is how many gateways can join with the ticket in all, or UnlimitedUses; zero means one. A ticket with more than
	// one use is reusable. Gateway is then the prefix of the members' names, by default the site: "ci" gives ci-1, ci-2 and so on.
	Uses int `json:"uses,omitempty"`
	// Ephemeral makes gateways that are members only while they run. Their certificates last ten minutes. Peers drop such a
	// member at once after Close, and within a quarter of an hour after a crash. Issuer.Cancel revokes all these members.
	Ephemeral bool `json:"ephemeral,omitempty"`
	// Pool, in place of Prefixes, grants each gateway one address of this prefix. The site must have no other
	// kind of gateway.
	Pool netip.Prefix `json:"pool,omitzero"`
	// Leaf makes ephemeral members that spend resources only on the peers that they use. A leaf keeps sessions with two
	// gateways, and connects to other members on demand (docs/leaves.md). Leaf excludes Prefixes and Relay.
	Leaf bool `json:"leaf,omitempty"`

	// Exit and Domains are as in Roles. They need a ticket for one permanent gateway.
	Exit    bool     `json:"exit,omitempty"`
	Domains []string `json:"domains,omitempty"`
}

// TicketStatus is what an issuer keeps of a ticket; it is not enough to join with. JSON-stable, and stored in the ledger.
type TicketStatus struct {
	ID       string         `json:"id"`
	Gateway  string         `json:"gateway"`
	Site     string         `json:"site"`
	Prefixes []netip.Prefix `json:"prefixes"`
	Expiry   time.Time      `json:"expiry"`
	Used     time.Time      `json:"used,omitzero"` // when its last use was spent

	// Uses, Ephemeral, Pooled and Leaf are as in TicketRequest. Uses is missing for a single-use ticket. With Pooled,
	// Prefixes has the pool.
	Uses      int  `json:"uses,omitempty"`
	Ephemeral bool `json:"ephemeral,omitempty"`
	Pooled    bool `json:"pooled,omitempty"`
	Leaf      bool `json:"leaf,omitempty"`
	// Joins is how many uses of such a ticket are spent, and Members how many of those gateways are in the mesh.
	Joins   uint64 `json:"joins,omitempty"`
	Members int    `json:"members,omitempty"`

	// SitePrefix and the roles are as in TicketRequest.
	SitePrefix string   `json:"sitePrefix,omitempty"`
	Relay      bool     `json:"relay,omitempty"`
	Exit       bool     `json:"exit,omitempty"`
	Domains    []string `json:"domains,omitempty"`

	// Issuer names the gateway that has made the ticket, if that is another gateway. Orphaned says that the ticket's issuer
	// was removed or replaced, so that no gateway redeems the ticket.
	Issuer   string `json:"issuer,omitempty"`
	Orphaned bool   `json:"orphaned,omitempty"`
}
