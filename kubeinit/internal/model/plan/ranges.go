package plan

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// siteBits is the default difference between the prefix lengths of a site's block and of the supernet. It allows 16
// sites.
const siteBits = 4

// blocks gives every site that has nodes a pod block, and every node a pod range. A node keeps its earlier range, because
// its pods have addresses in that range. So blocks starts from the earlier decisions. It then places the blocks that the
// inventory sets, chooses blocks for the other sites, and finally chooses ranges for the new nodes.
func (d *decider) blocks() {
	d.out.PodBlocks, d.out.NodeRanges = map[string]netip.Prefix{}, map[string]netip.Prefix{}
	d.out.NodeAddresses = map[string]netip.Addr{}
	if d.earlier != nil {
		maps.Copy(d.out.PodBlocks, d.earlier.PodBlocks)
		maps.Copy(d.out.NodeRanges, d.earlier.NodeRanges)
		maps.Copy(d.out.NodeAddresses, d.earlier.NodeAddresses)
		d.out.MemberRanges = maps.Clone(d.earlier.MemberRanges)
	}
	nodes := map[string][]*inventory.Host{}
	for _, h := range d.inv.Nodes() {
		nodes[h.Site] = append(nodes[h.Site], h)
	}
	for _, h := range d.inv.Nodes() {
		d.followRename(h)
	}
	for _, s := range d.inv.Sites {
		d.explicitBlock(s)
	}
	for _, s := range d.inv.Sites {
		if len(nodes[s.Name]) > 0 {
			d.chooseBlock(s.Name, len(nodes[s.Name]))
		}
	}
	for _, h := range d.inv.Nodes() {
		d.chooseRange(h)
		if d.out.NodeRanges[h.Name].IsValid() {
			d.out.NodeAddresses[h.Name] = h.NodeIP
		}
		// The mesh reserves the range of a member for that host's name, even after the host is removed. Record such ranges.
		if s := d.inv.Site(h.Site); s != nil && s.Mesh == inventory.MeshNode && d.out.NodeRanges[h.Name].IsValid() {
			if d.out.MemberRanges == nil {
				d.out.MemberRanges = map[string]netip.Prefix{}
			}
			d.out.MemberRanges[h.Name] = d.out.NodeRanges[h.Name]
		}
	}
}

// followRename lets a renamed site keep its pod block. A site counts as renamed if it has no block, and the range of its
// node h is in the block of a site that has left the inventory.
func (d *decider) followRename(h *inventory.Host) {
	pods, joined := d.out.NodeRanges[h.Name]
	if !joined || d.out.PodBlocks[h.Site].IsValid() {
		return
	}
	for site, block := range d.out.PodBlocks {
		if d.inv.Site(site) == nil && within(pods, block) {
			delete(d.out.PodBlocks, site)
			d.out.PodBlocks[h.Site] = block
			return
		}
	}
}

// reservedRanges returns the ranges that are not available to host: those of the lent nodes, and those that the mesh
// reserves for other members. An empty host selects the ranges of all members.
func (d *decider) reservedRanges(host string) []netip.Prefix {
	var out []netip.Prefix
	for _, n := range d.out.Lent {
		out = append(out, n.Pods)
	}
	for name, p := range d.out.MemberRanges {
		if name != host {
			out = append(out, p)
		}
	}
	return out
}

// explicitBlock takes the pod block that the inventory sets for a site. It refuses a block that lacks a node range of the
// site's earlier block, is outside the supernet, or overlaps the block of another site.
func (d *decider) explicitBlock(s inventory.Site) {
	if !s.PodBlock.IsValid() {
		return
	}
	old, decided := d.out.PodBlocks[s.Name]
	switch {
	case decided && old != s.PodBlock && !d.canReplaceBlock(old, s.PodBlock):
		d.refuse(fmt.Sprintf("the pod block of site %s is %s, its nodes have addresses in it, and the inventory wants %s", s.Name, old, s.PodBlock),
			fmt.Sprintf("podBlock: %s, or reset the nodes of the site first", old))
		return
	case !within(s.PodBlock, d.out.PodSupernet):
		d.refuse(fmt.Sprintf("the pod block %s of site %s is not inside %s, which was decided before", s.PodBlock, s.Name, d.out.PodSupernet), "a block in it, or none")
		return
	}
	for _, site := range slices.Sorted(maps.Keys(d.out.PodBlocks)) {
		if p := d.out.PodBlocks[site]; site != s.Name && p.Overlaps(s.PodBlock) {
			d.refuse(fmt.Sprintf("the pod block %s of site %s overlaps %s, which was chosen for site %s before", s.PodBlock, s.Name, p, site), "another podBlock")
			return
		}
	}
	d.out.PodBlocks[s.Name] = s.PodBlock
}

// canReplaceBlock reports whether every node range in the block old is also in the block wanted. That is so, for example,
// if the block only grows, or if old holds no range.
func (d *decider) canReplaceBlock(old, wanted netip.Prefix) bool {
	for _, r := range d.out.NodeRanges {
		if old.Overlaps(r) && !within(r, wanted) {
			return false
		}
	}
	return true
}

// chooseBlock gives the first free block to a site that has none yet. nodes is the number of the site's nodes. The default
// size is a sixteenth of the supernet.
func (d *decider) chooseBlock(site string, nodes int) {
	if _, ok := d.out.PodBlocks[site]; ok {
		return
	}
	super := d.out.PodSupernet
	nodeBits := inventory.NodeBits(super)
	used := append(slices.Collect(maps.Values(d.out.PodBlocks)), d.reservedRanges("")...)
	// capacity returns the number of node ranges in a block with the prefix length bits.
	capacity := func(bits int) int { return subnetCount(netip.PrefixFrom(super.Addr(), bits), nodeBits) }
	// With more than 16 sites, the blocks are smaller, so that each site can get a block.
	extraBits := siteBits
	for 1<<extraBits < len(d.inv.Sites) {
		extraBits++
	}
	// The block grows until the site's nodes fill at most half of it.
	bits := min(super.Bits()+extraBits, nodeBits)
	for bits > super.Bits() && capacity(bits) < 2*nodes {
		bits--
	}
	// If no block of that size is free, try smaller blocks that still hold the nodes.
	for ; bits <= nodeBits && capacity(bits) >= nodes; bits++ {
		if p, ok := freeSubnet(super, bits, used); ok {
			d.out.PodBlocks[site] = p
			return
		}
	}
	d.refuse(fmt.Sprintf("pod supernet %s has no room for the %d nodes of site %s beside %d other blocks", super, nodes, site, len(used)),
		"a wider podSupernet before the cluster is built, or smaller podBlocks")
}

// chooseRange gives the first free range of its site's block to a node that has none yet. It refuses a node whose
// earlier range is outside that block.
func (d *decider) chooseRange(h *inventory.Host) {
	block, ok := d.out.PodBlocks[h.Site]
	if !ok {
		return // explicitBlock or chooseBlock has already added a refusal
	}
	if old, ok := d.out.NodeRanges[h.Name]; ok {
		if !within(old, block) {
			d.refuse(fmt.Sprintf("%s has the pod range %s, which is not inside %s of site %s", h.Name, old, block, h.Site),
				"reset the host before it moves to another site: kubeinit reset -f FILE "+h.Name)
		}
		return
	}
	if old := d.out.MemberRanges[h.Name]; old.IsValid() && within(old, block) {
		d.out.NodeRanges[h.Name] = old // a former member of the mesh gets the range that the mesh reserves for it
		return
	}
	used := append(slices.Collect(maps.Values(d.out.NodeRanges)), d.reservedRanges(h.Name)...)
	p, ok := freeSubnet(block, inventory.NodeBits(block), used)
	if !ok {
		d.refuse(fmt.Sprintf("pod block %s of site %s has no range left for %s", block, h.Site, h.Name), "a wider podBlock that holds this one, or another site")
		return
	}
	d.out.NodeRanges[h.Name] = p
}
