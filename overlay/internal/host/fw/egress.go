package fw

import "net/netip"

// Egress drops the packets for the mesh, and from the mesh, that are about to leave through an uplink unencrypted.
// Every interface that is neither a tunnel nor in Inner counts as an uplink, so the rules already cover an uplink that
// appears later. The zero value drops nothing.
type Egress struct {
	// Uplinks are the interfaces with a default route.
	Uplinks []string `json:"uplinks"`
	// Inner are the other interfaces, through which packets of the mesh may leave. A name that ends with * is a pattern, as in nft.
	Inner []string `json:"inner"`
	// Bridges are the bridges that are not in Inner. The packets that they only bridge pass, which br_netfilter shows to our chains.
	Bridges []string `json:"bridges"`
	// IntoSite are the Uplinks behind which hosts of Own may be, as for a gateway beside the router of its site.
	IntoSite []string `json:"into_site"`
	// Mesh are the destinations that no packet may have on an uplink.
	Mesh []netip.Prefix `json:"mesh"`
	// Own are the destinations that no packet out of a tunnel may have on an uplink.
	Own []netip.Prefix `json:"own"`
	// Unencrypted are the destinations that the operator lets leave through any uplink.
	Unencrypted []netip.Prefix `json:"unencrypted"`
	// OnUplink are the parts of Mesh and Own that are connected to an uplink, or behind a router of the site there.
	// Packets for these destinations may leave through that uplink.
	OnUplink []Subnet `json:"on_uplink"`
	// Shared are the parts of Mesh that belong to another site, and are connected to an uplink too. A DHCP server chooses
	// such a subnet, so only the packets of this host may leave for it through that uplink.
	Shared []Subnet `json:"shared,omitempty"`
	// Routed are the private networks that are connected to one of Uplinks, or behind a router of the site there.
	// DNAT may send a packet out of a tunnel to no other private address on Uplinks, except on those of IntoSite.
	Routed []Subnet `json:"routed"`
	// Ports are the UDP ports from which this host sends its encrypted packets.
	Ports []uint16 `json:"ports"`
	// Addresses are the addresses of the uplinks, as far as they are not in the mesh. A reply from such an address is not
	// meant for the mesh, and may leave.
	Addresses []netip.Prefix `json:"addresses"`
}

func (e Egress) applies() bool { return len(e.Mesh)+len(e.Own) > 0 }

// Leaks counts the packets that Egress has dropped.
type Leaks struct {
	FromMesh   uint64 // decrypted packets
	Forwarded  uint64 // other packets that this host forwards
	Local      uint64 // packets of this host
	Generation uint64 // see Firewall.Generation
}

// leakChain counts and drops the packets that Egress keeps off the uplinks.
const leakChain = "leak"
