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

// blocks gives every site that has nodes a block, and every node a range.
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
		if s := d.inv.Site(h.Site); s != nil && s.Mesh == inventory.MeshNode && d.out.NodeRanges[h.Name].IsValid() {
			if d.out.MemberRanges == nil {
				d.out.MemberRanges = map[string]netip.Prefix{}
			}
			d.out.MemberRanges[h.Name] = d.out.NodeRanges[h.Name]
		}
	}
}

// followRename gives the new site of a node the block that holds the node's range, if the site of that block has left the inventory.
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

// taken are the ranges that the mesh keeps for other members than a host, and those of lent nodes.
func (d *decider) taken(host string) []netip.Prefix {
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

// explicitBlock takes the block that the inventory gives a site, unless its nodes
// have ranges in another one already.
func (d *decider) explicitBlock(s inventory.Site) {
	if !s.PodBlock.IsValid() {
		return
	}
	old, decided := d.out.PodBlocks[s.Name]
	switch {
	case decided && old != s.PodBlock && !d.holdsRangesOf(old, s.PodBlock):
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

// holdsRangesOf says whether every range in the old block lies in the wanted one
// as well, so that it can take its place: one that only grows, or an empty one.
func (d *decider) holdsRangesOf(old, wanted netip.Prefix) bool {
	for _, r := range d.out.NodeRanges {
		if old.Overlaps(r) && !within(r, wanted) {
			return false
		}
	}
	return true
}

// chooseBlock gives a site the first block that is free. It is a sixteenth of
// the supernet, more if its nodes would fill more than half of that, and less if
// there are many sites or little is left.
func (d *decider) chooseBlock(site string, nodes int) {
	if _, ok := d.out.PodBlocks[site]; ok {
		return
	}
	super, node := d.out.PodSupernet, inventory.NodeBits(d.out.PodSupernet)
	used := append(slices.Collect(maps.Values(d.out.PodBlocks)), d.taken("")...)
	wanted := siteBits
	for 1<<wanted < len(d.inv.Sites) {
		wanted++
	}
	bits := min(super.Bits()+wanted, node)
	for bits > super.Bits() && parts(netip.PrefixFrom(super.Addr(), bits), node) < 2*nodes {
		bits--
	}
	for ; bits <= node && parts(netip.PrefixFrom(super.Addr(), bits), node) >= nodes; bits++ {
		if p, ok := free(super, bits, used); ok {
			d.out.PodBlocks[site] = p
			return
		}
	}
	d.refuse(fmt.Sprintf("pod supernet %s has no room for the %d nodes of site %s beside %d other blocks", super, nodes, site, len(used)),
		"a wider podSupernet before the cluster is built, or smaller podBlocks")
}

// chooseRange gives a node the first range that is free in its site's block.
func (d *decider) chooseRange(h *inventory.Host) {
	block, ok := d.out.PodBlocks[h.Site]
	if !ok {
		return // refused already
	}
	if old, ok := d.out.NodeRanges[h.Name]; ok {
		if !within(old, block) {
			d.refuse(fmt.Sprintf("%s has the pod range %s, which is not inside %s of site %s", h.Name, old, block, h.Site),
				"reset the host before it moves to another site: kubeinit reset "+h.Name)
		}
		return
	}
	if old := d.out.MemberRanges[h.Name]; old.IsValid() && within(old, block) {
		d.out.NodeRanges[h.Name] = old // it comes back
		return
	}
	used := append(slices.Collect(maps.Values(d.out.NodeRanges)), d.taken(h.Name)...)
	p, ok := free(block, inventory.NodeBits(block), used)
	if !ok {
		d.refuse(fmt.Sprintf("pod block %s of site %s has no range left for %s", block, h.Site, h.Name), "a wider podBlock that holds this one, or another site")
		return
	}
	d.out.NodeRanges[h.Name] = p
}
