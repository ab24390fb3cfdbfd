package plan

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// LentNode is a worker that its owner installs with an invitation. It is not in the inventory.
type LentNode struct {
	Site    string       `json:"site"`
	Address netip.Addr   `json:"address"`
	Pods    netip.Prefix `json:"pods"`
}

// InMesh reports whether the node joins the mesh itself, and is not in a LAN behind a gateway. The node's address is then
// the first address of its pod range, which all other nodes already route into the mesh.
func (n LentNode) InMesh() bool { return n.Pods.Contains(n.Address) }

// Lend reserves a pod range for a lent node. A node in a LAN of the site passes its address there, and gets a range in
// the site's block. A node that joins the mesh itself passes the zero Addr. It gets a range outside all blocks, and an
// address in that range.
func (d *Decisions) Lend(inv *inventory.Inventory, name, site string, address netip.Addr) error {
	c := &decider{inv: inv, out: *d} // shares the map PodBlocks, so chooseBlock adds a missing block to d
	// The ranges of all lent nodes, all members and all nodes of the inventory are taken.
	used := slices.AppendSeq(c.reservedRanges(""), maps.Values(d.NodeRanges))
	bits := inventory.NodeBits(d.PodSupernet)
	n := LentNode{Site: site, Address: address}
	if address.IsValid() {
		c.chooseBlock(site, 1) // if the site has no block yet, it gets a block for at least this one node
		if len(c.verdicts) > 0 {
			return errors.New(c.verdicts[0].Reason)
		}
		var ok bool
		if n.Pods, ok = freeSubnet(d.PodBlocks[site], bits, used); !ok {
			return fmt.Errorf("pod block %s of site %s has no range left for %s", d.PodBlocks[site], site, name)
		}
	} else {
		// The range is taken from the end of the supernet, so that whole blocks stay free for sites.
		used = slices.AppendSeq(used, maps.Values(d.PodBlocks))
		for i := subnetCount(d.PodSupernet, bits) - 1; i >= 0 && !n.Pods.IsValid(); i-- {
			if p := nthSubnet(d.PodSupernet, bits, i); !slices.ContainsFunc(used, p.Overlaps) {
				n.Pods, n.Address = p, p.Addr().Next()
			}
		}
		if !n.Pods.IsValid() {
			return fmt.Errorf("pod supernet %s has no range left for %s outside the blocks of the sites", d.PodSupernet, name)
		}
	}
	if d.Lent == nil {
		d.Lent = map[string]LentNode{}
	}
	d.Lent[name] = n
	return nil
}

// keepLent copies the lent nodes from the earlier decisions, and refuses an inventory that conflicts with a lent node.
func (d *decider) keepLent() {
	if d.earlier == nil || len(d.earlier.Lent) == 0 {
		return
	}
	d.out.Lent = maps.Clone(d.earlier.Lent)
	for _, name := range slices.Sorted(maps.Keys(d.out.Lent)) {
		n := d.out.Lent[name]
		revoke := ", or first: kubeinit invite revoke -f FILE " + name
		for _, h := range d.inv.Hosts {
			if h.Name == name || h.NodeIP == n.Address {
				d.refuse(fmt.Sprintf("host %s of the inventory has the name or the address of the lent node %s", h.Name, name), "remove the host from the inventory"+revoke)
			}
		}
		if d.inv.Site(n.Site) == nil {
			d.refuse(fmt.Sprintf("the lent node %s is in site %s, which is not in the inventory", name, n.Site), "add the site again"+revoke)
		}
		for _, s := range d.inv.Sites {
			// The range of a node in a site's LAN must be in that site's block. Every other block must avoid the range.
			belongsInBlock := s.Name == n.Site && !n.InMesh()
			if s.PodBlock.IsValid() && belongsInBlock != s.PodBlock.Overlaps(n.Pods) {
				d.refuse(fmt.Sprintf("the pod block %s of site %s conflicts with the pod range %s of the lent node %s", s.PodBlock, s.Name, n.Pods, name), "another podBlock"+revoke)
			}
		}
	}
}

// checkLent validates the addresses and ranges of the lent nodes, and checks that the ranges of all nodes are disjoint.
func (d *Decisions) checkLent() error {
	ranges := map[string]netip.Prefix{}
	maps.Copy(ranges, d.NodeRanges)
	for name, n := range d.Lent {
		validRange := masked(n.Pods) && within(n.Pods, d.PodSupernet) && n.Pods.Bits() == inventory.NodeBits(d.PodSupernet)
		validAddress := n.Address.IsValid() && n.Address.Zone() == ""
		if !validRange || !validAddress {
			return fmt.Errorf("lent node %s: address %s or pod range %s is invalid", name, n.Address, n.Pods)
		}
		ranges[name] = n.Pods
	}
	return checkDisjoint(ranges)
}
