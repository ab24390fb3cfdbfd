package reconcile

import (
	"net/netip"
	"slices"
)

// UpdateStack gives a userspace network stack the announced prefixes as its own. Each pass calls it. Call it too
// when the prefixes change, so that a program can listen on a new one at once.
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
	for _, peer := range c.Desired().Peers {
		for _, p := range peer.Allowed {
			if slices.ContainsFunc(announced, p.Overlaps) {
				foreign = append(foreign, p)
			}
		}
	}
	return stack.SetPrefixes(announced, foreign)
}
