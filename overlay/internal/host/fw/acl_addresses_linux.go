package fw

import (
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// localAddresses relates the addresses that an ACL names to the addresses that packets have inside the site, before
// NAT. The zero value translates nothing.
type localAddresses struct {
	mapping    meshtypes.PrefixMap // the 1:1 NAT between the LANs and the mesh
	source     netip.Addr          // the address that the containers have in the mesh
	containers []netip.Prefix      // the subnets whose sources are translated to source
}

// prefixesOf returns the local addresses for a prefix p of the mesh. An invalid p stands for all addresses.
//
// For example, let the LAN 192.168.1.0/24 be mapped to 10.1.1.0/24. A p that contains 10.1.1.0/24 then gains the LAN's
// addresses. A p that contains 192.168.1.0/24 loses them, because in the mesh those addresses do not mean this LAN.
func (l localAddresses) prefixesOf(p netip.Prefix) []netip.Prefix {
	if !p.IsValid() || len(l.mapping) == 0 {
		return []netip.Prefix{p}
	}
	var lans, mapped []netip.Prefix
	for _, e := range l.mapping {
		lans = append(lans, e.LAN)
	}
	for _, e := range l.mapping.Within(p) {
		mapped = append(mapped, e.LAN)
	}
	return append(cidr.Subtract(p, lans), mapped...)
}

// sourcesOf is prefixesOf for the source of a rule. It adds the containers if p contains their address in the mesh.
func (l localAddresses) sourcesOf(p netip.Prefix) []netip.Prefix {
	if p.Contains(l.source) {
		return append(l.prefixesOf(p), l.containers...)
	}
	return l.prefixesOf(p)
}

// inMesh returns the address that a local host has in the mesh.
func (l localAddresses) inMesh(addr netip.Addr) netip.Addr {
	if cidr.CoveredBy(cidr.Host(addr), l.containers) {
		return l.source
	}
	return l.mapping.ToMesh(addr)
}

// withoutLANs removes the mapped LANs from prefixes outside the site. Such a LAN may use addresses of the internet.
func (l localAddresses) withoutLANs(prefixes []netip.Prefix) []netip.Prefix {
	for _, e := range l.mapping {
		prefixes = cidr.Difference(prefixes, []netip.Prefix{e.LAN})
	}
	return prefixes
}
