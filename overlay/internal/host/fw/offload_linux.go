package fw

import (
	"fmt"
	"slices"
)

// A flowtable forwards the packets of established connections in the ingress hook, past all chains of the ACL
// (Documentation/networking/nf_flowtable.rst). No rule in our tables can prevent that. So this file only finds the
// foreign rules that add connections to a flowtable, and the gateway reports them.

// Offloading returns the foreign chain that may offload the connections of a tunnel, as of the last Apply or Repair.
// It returns nil if there is no such chain.
func (f *Firewall) Offloading() *Offloading {
	f.lock()
	defer f.unlock()
	return f.foreignNAT.offloading
}

// offloading returns the first foreign chain that may offload the connections of one of the tunnels, or nil.
func (r foreignRules) offloading(tunnels []string) *Offloading {
	for _, c := range r.forward {
		for _, tunnel := range tunnels {
			if found := c.offloadingChain(tunnel); found != nil {
				return &Offloading{
					Chain:      fmt.Sprintf("chain %s of table %s %s", found.Name, familyName(found.Table.Family), found.Table.Name),
					Unreadable: slices.Contains(c.rules.rulesOf(found), unreadableRule),
					Tunnel:     tunnel,
					Tunnels:    tunnels,
				}
			}
		}
	}
	return nil
}
