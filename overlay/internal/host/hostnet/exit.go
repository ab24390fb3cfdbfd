package hostnet

import (
	"net/netip"
	"slices"
)

// ReplyMark exempts a packet from Exit. It takes the bits of MarkMask in the packet's mark.
const ReplyMark = RouteProtocol << 24

// Exit is the policy routing of a gateway that has chosen an exit node. The zero value has no rules.
type Exit struct {
	// Senders select the forwarded packets. This host's own packets are never selected.
	Senders []Sender
	// Unreachable are the destinations that must not follow the routes of the host.
	Unreachable []netip.Prefix
	// Routes lead some of Unreachable into the overlay, while its interface exists.
	Routes []Route
	// Except are the parts of Unreachable that follow the routes of the host.
	Except []netip.Prefix
}

// Sender selects packets by source and incoming interface. An empty Link stands for all interfaces. Comparable.
type Sender struct {
	From netip.Prefix
	Link string
}

// Uplinks returns the default routes that lead to another machine, outside of the overlay.
func (f Facts) Uplinks() []HostRoute {
	return slices.DeleteFunc(slices.Concat(f.Routes.Defaults(), f.ByRule), func(r HostRoute) bool {
		i, ok := f.Interface(r.Interface)
		return !ok || i.Loopback || i.Ours
	})
}
