package overlay

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/policy"
)

// police returns the policy for a desired state. If the device is about to change, it puts one
// into effect that knows the senders before and after: none is nameless for a moment.
func (c *control) police(in engine.Inputs, want engine.Desired, changes bool) policy.Filter {
	rules, before := c.registry.rules(), c.senders
	if c.senders = nil; len(rules) == 0 {
		return policy.Filter{}
	}
	for _, a := range in.Announcements {
		if i, ok := findPeer(want, a.ID); ok {
			c.senders = append(c.senders, policy.Sender{Organisation: cmp.Or(a.Org, c.self.root.Genesis.Name), Site: a.Site, Prefixes: want.Peers[i].Allowed})
		}
	}
	if changes {
		both := policy.At(in.Site, rules, slices.Concat(before, c.senders))
		if c.host.police(both); c.device.Netstack() != nil {
			c.device.Netstack().SetFilter(both)
		}
	}
	return policy.At(in.Site, rules, c.senders)
}

// owner is the gateway that an address leads to from here, which may be this one.
func (c *control) owner(addr netip.Addr) (id GatewayID, ok bool) {
	longest := -1
	for _, peer := range c.applied.Load().desired.Peers {
		for _, p := range peer.Allowed {
			if p.Contains(addr) && p.Bits() > longest {
				id, longest = peer.ID, p.Bits()
			}
		}
	}
	if longest >= 0 {
		return id, true
	}
	return c.self.id, addr == c.self.overlay || coveredBy(netip.PrefixFrom(addr, addr.BitLen()), c.self.granted())
}
