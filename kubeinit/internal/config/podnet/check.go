package podnet

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
)

// Check returns every fault of the network, such as a range outside its block, overlapping prefixes, or an address
// that is in no LAN of its site.
func (n Network) Check() error {
	var errs []error
	require := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	require(isSubnet(n.Supernet), "pod supernet %s: want a prefix without host bits", n.Supernet)
	require(isSubnet(n.Services), "service subnet %s: want a prefix without host bits", n.Services)
	// Every IPv4 host accepts packets of 576 bytes (RFC 791), and no IPv4 packet has more than 65535.
	require(n.MTU >= 576 && n.MTU <= 65535, "mtu %d: want 576 to 65535", n.MTU)
	for _, s := range n.Sites {
		hasNodes := slices.ContainsFunc(n.Nodes, func(h Node) bool { return h.Site == s.Name })
		withoutPods := s.Block == netip.Prefix{} && !hasNodes
		validBlock := isSubnet(s.Block) && contains(n.Supernet, s.Block)
		require(withoutPods || validBlock, "site %s: pod block %s is not inside %s", s.Name, s.Block, n.Supernet)
		require(!s.Gateway.IsValid() || s.inLAN(s.Gateway), "site %s: gateway %s is in none of its LANs", s.Name, s.Gateway)
		for _, p := range s.LANs {
			require(isSubnet(p), "site %s: %s: want a prefix without host bits", s.Name, p)
		}
	}
	names := map[string]bool{}
	for _, h := range n.Nodes {
		require(!names[h.Name], "node %s: appears twice", h.Name)
		names[h.Name] = true
		s, hasSite := n.site(h.Site)
		require(hasSite, "node %s: there is no site %q", h.Name, h.Site)
		if hasSite {
			// A lent node that is itself a member of the mesh takes its address from its own pod range.
			isLentMember := n.Lent[h.Name] && s.NodesAreMembers
			require(s.inLAN(h.Address) || isLentMember, "node %s: address %s is in no LAN of site %s", h.Name, h.Address, h.Site)
		}
		// host-local needs a network, a gateway, a pod and a broadcast address.
		hasFourAddresses := h.Range.Bits() <= h.Range.Addr().BitLen()-2
		require(isSubnet(h.Range) && hasFourAddresses, "node %s: range %s: want room for pods", h.Name, h.Range)
		if hasSite {
			require(contains(s.Block, h.Range), "node %s: range %s is not inside %s of site %s", h.Name, h.Range, s.Block, h.Site)
		}
	}
	return errors.Join(append(errs, n.overlaps()...)...)
}

// overlaps returns an error for each pair of overlapping prefixes within three groups: the top-level networks (the pod
// supernet, the service subnet and the LANs), the blocks of the sites, and the ranges of the nodes.
func (n Network) overlaps() []error {
	type named struct {
		what   string
		prefix netip.Prefix
	}
	top := []named{{"the pod supernet", n.Supernet}, {"the service subnet", n.Services}}
	var blocks, ranges []named
	for _, s := range n.Sites {
		blocks = append(blocks, named{"the pod block of site " + s.Name, s.Block})
		for _, p := range s.LANs {
			top = append(top, named{"a LAN of site " + s.Name, p})
		}
	}
	for _, h := range n.Nodes {
		ranges = append(ranges, named{"the range of node " + h.Name, h.Range})
	}
	var errs []error
	for _, list := range [][]named{top, blocks, ranges} {
		for i, a := range list {
			for _, b := range list[i+1:] {
				if a.prefix.Overlaps(b.prefix) {
					errs = append(errs, fmt.Errorf("%s and %s overlap: %s, %s", a.what, b.what, a.prefix, b.prefix))
				}
			}
		}
	}
	return errs
}
