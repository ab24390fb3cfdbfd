package plan

import (
	"fmt"
)

// These are the bounds of the MTU in bytes: the minimum of IPv6 (RFC 8200, section 5), and the size of the largest
// IPv4 packet.
const (
	MinMTU = 1280
	maxMTU = 65535
	// ethernetMTU is the fallback if neither a path nor a link gives an MTU.
	ethernetMTU = 1500
)

// paths decides the MTU and the round-trip time: the smallest MTU and the largest median round-trip time of all paths
// between the nodes. An existing cluster keeps both values unless redecide is set.
func (d *decider) paths() {
	node := map[string]bool{}
	for _, h := range d.inv.Nodes() {
		node[h.Name] = true
	}
	lowest := Pair{}
	for _, p := range d.observed.Pairs {
		if !node[p.From] || !node[p.To] || p.From == p.To {
			continue
		}
		if p.MTU > 0 && (lowest.MTU == 0 || p.MTU < lowest.MTU) {
			lowest = p
		}
		if p.Probes > 0 {
			d.out.RTT = max(d.out.RTT, p.P50)
		}
	}
	d.mtu(lowest, len(node))
	if d.earlier != nil && !d.redecide {
		d.out.RTT = d.earlier.RTT
	}
}

// mtu decides the MTU of the pods. lowest is the path with the smallest MTU, or the zero Pair if no path MTU was
// measured. A new cluster takes the MTU of that path. A cluster of one node has no path, and uses the MTU of that node's
// link. Without redecide, an existing cluster keeps its MTU, and gets a warning if the path's MTU is smaller.
func (d *decider) mtu(lowest Pair, nodes int) {
	keep := d.earlier != nil && !d.redecide
	switch {
	case lowest.MTU > 0:
		d.out.MTU = min(lowest.MTU, maxMTU)
	case keep:
		d.out.MTU = d.earlier.MTU
	case nodes > 1:
		d.out.MTU = ethernetMTU // a placeholder, because refused decisions are not applied
		d.refuse("no path MTU was measured between nodes", "check these nodes in the matrix of kubeinit check")
	default:
		d.out.MTU = ethernetMTU
		if link := d.observed.Hosts[d.inv.Nodes()[0].Name].LinkMTU; link >= MinMTU && link <= maxMTU {
			d.out.MTU = link
		}
	}
	if lowest.MTU > 0 && lowest.MTU < MinMTU {
		d.out.MTU = MinMTU
		d.refuse(fmt.Sprintf("only packets of %d bytes get from %s to %s, and IPv6 needs %d", lowest.MTU, lowest.From, lowest.To, MinMTU),
			"a larger MTU between these sites")
	}
	if !keep {
		return
	}
	if lowest.MTU > 0 && lowest.MTU < d.earlier.MTU {
		d.warn(fmt.Sprintf("pods send packets of %d bytes, and only %d get from %s to %s: larger packets can be dropped", d.earlier.MTU,
			lowest.MTU, lowest.From, lowest.To), "kubeinit apply --redecide")
	}
	d.out.MTU = d.earlier.MTU
}
