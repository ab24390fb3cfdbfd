package hostnet

import "net/netip"

// ReplyMark is the fwmark that exempts a packet from the rules of Exit. It uses only the bits of MarkMask.
const ReplyMark = RouteProtocol << 24

// FromExitMark marks the packets that have come through the exit node. A netfilter reverse path filter looks up their
// source address as if this host sent a packet there. The mark makes that lookup find the route into the overlay.
const FromExitMark = (RouteProtocol + 1) << 24

// Exit is the policy routing for internet traffic that passes through an exit node. The zero value has no rules.
//
// A gateway that uses an exit node sets the first four fields. The forwarded packets of Senders are then looked up in a
// table of their own. That table leads internet destinations into the overlay. While the overlay route is missing, the
// table refuses the packets, so that they do not leave through the local uplink.
//
// The exit node itself sets Defaults and Tunnels.
type Exit struct {
	// Senders select the forwarded packets. This host's own packets are never selected.
	Senders []Sender
	// Unreachable are the destinations that must not follow the routes of the host.
	Unreachable []netip.Prefix
	// Routes lead some prefixes of Unreachable into the overlay, while the overlay interface exists.
	Routes []Route
	// Except are the parts of Unreachable that follow the routes of the host.
	Except []netip.Prefix

	// Defaults are an exit's fallback routes for the packets from Tunnels that match no route of the host, at most one
	// of each family. The kernel routes a packet before it masquerades it, so a source-specific route does not match.
	Defaults []HostRoute
	// Tunnels are the incoming interfaces whose packets use Defaults.
	Tunnels []string
}

// Sender selects packets by source and incoming interface. An empty Link stands for all interfaces. Comparable.
type Sender struct {
	From netip.Prefix `json:"from"`
	Link string       `json:"link,omitempty"`
}
