package reconcile

import (
	"net/netip"
	"slices"
)

// UpdateStack makes the announced prefixes local addresses of the userspace network stack, if the device has such a stack.
// Each pass calls UpdateStack. Call it also when the prefixes change, so that a program can listen in a new prefix at once.
func (c *Reconciler) UpdateStack() error {
	stack := c.cfg.Device.Netstack()
	if stack == nil {
		return nil
	}
	c.updatingStack.Lock()
	defer c.updatingStack.Unlock()
	var announced, foreign []netip.Prefix
	for _, r := range c.cfg.Publisher.Routes() {
		announced = append(announced, r.Prefix)
	}
	// The stack must not take a peer's more specific prefix for its own.
	for _, peer := range c.Desired().Peers {
		for _, p := range peer.Allowed {
			if slices.ContainsFunc(announced, p.Overlaps) {
				foreign = append(foreign, p)
			}
		}
	}
	return stack.SetPrefixes(announced, foreign)
}
