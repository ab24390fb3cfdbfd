package engine

import (
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Inputs is everything that Compute looks at. Compute changes nothing in it.
type Inputs struct {
	// Self is this gateway, Site the name of its site.
	Self trust.GatewayID
	Site string
	// Announcements has one element for each gateway with a verified record that is not revoked, in any order.
	// It includes this gateway. It also includes the gateways that have left, because they own their prefixes
	// until their certificates expire.
	Announcements []Announcement
	// Proven says which gateways have a proven path: they have answered a challenge with the key that only they and this
	// gateway share. The other gateways get no peer and no route.
	Proven map[trust.GatewayID]bool
	// Alive says which gateways answer probes now. It decides between
	// gateways of one site only.
	Alive map[trust.GatewayID]bool
	// Imports restricts which routes are installed.
	Imports ImportFilter
	// ExitNodes are the sites that may forward the packets for the internet, the preferred site first.
	ExitNodes []site.ID
	// Local are the prefixes that this host cannot route into the overlay.
	Local []Local
	// Overlay is the block of the overlay addresses. The zero value does not
	// check against it.
	Overlay netip.Prefix
	// Now is what Announcement.NotAfter is compared with. The zero value
	// lets nothing expire.
	Now time.Time
}

// Announcement is what the engine needs of a verified record.
type Announcement struct {
	ID trust.GatewayID
	// Name is the gateway's, unique in the mesh; Site and Org (organisation,
	// empty if there is none) together name its site.
	Name, Site, Org string
	WireGuard       trust.ExchangeKey
	// Overlay is its overlay address.
	Overlay netip.Addr
	Grants  []Grant
	Routes  []meshtypes.Route
	// Attached are the prefixes of its attached peers, connected or not.
	Attached []netip.Prefix
	// Standalone says that the gateway is not connected to the networks of its site; see site.Placement.
	Standalone bool
	// Exit has the address families that the gateway is allowed to forward to the internet, and does forward.
	Exit site.Exit
	// Left marks a gateway that left the mesh: no peer and no routes, but its
	// grants count.
	Left bool
	// NotAfter is when the gateway's grants expire, including any tolerance. Zero means that the caller has
	// checked the expiry.
	NotAfter time.Time
}

// Grant is a prefix that a gateway may announce.
type Grant struct {
	Prefix netip.Prefix
	Claim  trust.Claim
}

// Local is a prefix that this host cannot route into the overlay. It excludes only a route for exactly this prefix:
// longer and shorter prefixes are considered separately, because routing uses the longest match.
// Reason is shown to the operator unchanged.
type Local struct {
	Prefix netip.Prefix
	Reason string
}

// Desired is what a gateway should have. All lists are sorted, so equal inputs
// give equal values. The zero value is the state of a device without peers.
type Desired struct {
	// Attached are the prefixes of attached peers at other sites that this gateway accepts, whether they are announced or not.
	Attached []netip.Prefix
	// Peers are the peers of the WireGuard device, ascending by ID.
	Peers []Peer
	// Routes are the prefixes of other sites, ascending by prefix. Each
	// prefix is there once.
	Routes []Route
	// Exit is the peer for the internet.
	Exit Exit
	// Held are the prefixes of other sites that belong in the overlay, whether or not their gateway has a proven
	// path, ascending. Packets for them must not follow a default route.
	Held []netip.Prefix
	// Pools are the address pools of leaves, the ephemeral members that connect on demand. These prefixes are routed into
	// the overlay without a peer. Compute leaves the field empty, and its caller fills it.
	Pools []netip.Prefix
	// Standby are announcements that are not in use though nothing is wrong
	// with them, ascending by prefix, best first.
	Standby []Standby
	// Conflicts are routes that lost to a better claim, ascending by prefix,
	// then by the loser's name. All gateways whose imports have no Import.From compute the same list.
	Conflicts []Conflict
	// Refused are routes that are not installed on this gateway, ascending by
	// prefix, then by name.
	Refused []Refused
}

// Peer is one peer of the WireGuard device.
type Peer struct {
	ID        trust.GatewayID
	Name      string
	Site      string
	WireGuard trust.ExchangeKey
	// Overlay is the peer's overlay address; not valid if it must not be used.
	Overlay netip.Addr
	// Allowed are the peer's allowed IPs in WireGuard: its routes in use and its overlay address, ascending.
	// No two peers share a prefix.
	Allowed []netip.Prefix
}

// Route is a prefix of another site and the gateway that carries it.
type Route struct {
	Prefix netip.Prefix
	Peer   trust.GatewayID
	Name   string // of the peer
	Site   string
	// Standby names the other gateways of the site that announce the prefix,
	// best first.
	Standby []string
	// Why says why this peer was chosen for the prefix.
	Why string
}

// Standby is an announcement that is not in use. Comparable.
type Standby struct {
	Prefix netip.Prefix
	Peer   trust.GatewayID
	Name   string
	Site   string
	Why    string
}

// Conflict is a route that is installed nowhere because another site has the
// better claim. Comparable.
type Conflict struct {
	Prefix     netip.Prefix // the loser's route
	Winner     string       // name of the gateway with the better claim
	WinnerSite string
	Loser      string // name of the gateway that announces the route
	LoserSite  string
	Reason     string
}

// Refused is a route that this gateway does not install. Comparable.
type Refused struct {
	Prefix   netip.Prefix
	Peer     trust.GatewayID
	Name     string
	Site     string
	Reason   string
	ToImport string // how the operator lifts the refusal, if the reason is that Inputs.Imports refuses the route
	Collides bool   // the only reason is that the host keeps the prefix for itself
}
