package plan

import (
	"fmt"
	"slices"
)

// second allocates the ranges of the second address family by the same rules as those of the first.
func (d *decider) second() {
	inv := d.inv.Second()
	if d.earlier != nil && (d.earlier.Second == nil) != (inv == nil) {
		was, wants := "one family", "two"
		if inv == nil {
			was, wants = "two families", "one"
		}
		d.refuse(fmt.Sprintf("the cluster was built with %s of addresses, but the inventory has %s", was, wants),
			"podSupernet, serviceSubnet and nodeIP as they were, or a new cluster")
		d.out.Second = d.earlier.Second
		return
	}
	if inv == nil {
		return
	}
	other := &decider{inv: inv}
	other.out.Cluster, other.out.Endpoint = d.out.Cluster, d.out.Endpoint
	if d.earlier != nil {
		earlier := d.earlier.InSecond()
		other.earlier = &earlier
	}
	other.addresses()
	other.blocks()
	for _, v := range other.verdicts {
		if !slices.Contains(d.verdicts, v) { // a fault that both families have is reported once
			d.verdicts = append(d.verdicts, v)
		}
	}
	o := &other.out
	d.out.Second = &Ranges{o.PodSupernet, o.PodBlocks, o.NodeRanges, o.NodeAddresses, o.ServiceSubnet}
}
