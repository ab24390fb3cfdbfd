package core

import (
	"errors"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/netmap"
)

// PrefixMapping gives each host of a LAN the address with the same host bits in another prefix of the same length
// (1:1 NAT, docs/overlapping-lans.md). JSON-stable.
type PrefixMapping struct {
	LAN  netip.Prefix `json:"lan"`  // the prefix that the hosts are configured with
	Mesh netip.Prefix `json:"mesh"` // the prefix that is granted and announced, and that other sites and the ACL use
}

// PrefixMap is the mappings of a gateway: up to 64, which do not overlap. The zero value maps nothing.
type PrefixMap []PrefixMapping

// Validate returns, joined, the errors of all mappings.
func (p PrefixMap) Validate() error { return p.table().Validate() }

// ToMesh returns the address that a host of a mapped LAN has in the mesh, and any other address as it is.
func (p PrefixMap) ToMesh(a netip.Addr) netip.Addr { return p.table().ToMesh(a) }

// ToLAN is the inverse of ToMesh.
func (p PrefixMap) ToLAN(a netip.Addr) netip.Addr { return p.table().ToLAN(a) }

// Behind translates announced prefixes to the prefixes that the gateway's host sees. Each mapped part is replaced by its LAN.
func (p PrefixMap) Behind(announced []netip.Prefix) []netip.Prefix {
	return p.table().OnHost(announced)
}

func (p PrefixMap) table() netmap.Table {
	return convert(p, func(m PrefixMapping) netmap.Entry { return netmap.Entry(m) })
}

// mappedFrom returns the prefixes of the LANs that are mapped into an announced prefix.
func (p PrefixMap) mappedFrom(announced netip.Prefix) []netip.Prefix {
	return convert(p.table().Within(announced), func(e netmap.Entry) netip.Prefix { return e.LAN })
}

func (c Config) checkMap() error {
	if len(c.Map) > 0 && (c.Device != DeviceTUN || c.KeepHost) {
		return errors.New("map: it needs nftables: want device tun, without KeepHost")
	}
	return c.Map.Validate()
}
