package inventory

import (
	"errors"
	"net/netip"
	"slices"
)

// DefaultPodSupernet has room for 16 sites of 64 nodes each. It is no wider than a /14, because pods cannot reach a
// LAN that the supernet covers. It avoids the common ranges 10.0.0.0/16, 10.96.0.0/12 (kubeadm's services),
// 10.244.0.0/16 (flannel), 10.42.0.0/15 (k3s) and 10.128.0.0/9 (the default networks of Google Cloud).
func DefaultPodSupernet() netip.Prefix { return netip.MustParsePrefix("10.64.0.0/14") }

// formerPodSupernet was the default of earlier releases, so the LANs and pod blocks of their inventories are chosen to fit it.
var formerPodSupernet = netip.MustParsePrefix("10.128.0.0/14")

// fillPodSupernet sets the pod supernet if the file omits it. It takes the default, unless the former default fits better.
func (i *Inventory) fillPodSupernet() {
	c := &i.Cluster
	if c.PodSupernet.IsValid() {
		return
	}
	c.PodSupernet = DefaultPodSupernet()
	c.PodSupernetOmitted = true
	hasFormerBlock := slices.ContainsFunc(i.Sites, func(s Site) bool { return s.PodBlock.Overlaps(formerPodSupernet) })
	formerHasFewerFaults := len(i.rangeFaults("", formerPodSupernet)) < len(i.rangeFaults("", c.PodSupernet))
	if hasFormerBlock || formerHasFewerFaults {
		c.PodSupernet = formerPodSupernet
	}
}

// KeepPodSupernet replaces a default pod supernet by the one that the cluster has. It does nothing if the file names a pod
// supernet. The error is a Faults, if other ranges of the file conflict with the cluster's.
func (i *Inventory) KeepPodSupernet(file string, installed netip.Prefix) error {
	c := &i.Cluster
	if !c.PodSupernetOmitted {
		return nil
	}
	if faults := i.rangeFaults(file, installed); len(faults) > 0 {
		return faults
	}
	c.PodSupernet = installed
	c.PodSupernetOmitted = false
	return nil
}

// rangeFaults returns the faults that the address ranges would have with another pod supernet.
func (i *Inventory) rangeFaults(file string, supernet netip.Prefix) Faults {
	changed := *i
	changed.Cluster.PodSupernet = supernet
	c := &checker{Report: i.newReport(file), inv: &changed}
	for _, n := range c.networks()[1:] { // all but the supernet, so that the faults point at the ranges that can change
		c.Place(n.field, c.Line(n.field))
	}
	c.overlaps()
	c.blocks()
	faults, _ := errors.AsType[Faults](c.Err()) // a Report has no other errors
	return faults
}
