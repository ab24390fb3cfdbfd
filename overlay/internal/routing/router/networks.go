package router

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// localNetworks returns the directly connected networks, from which package fw selects those that may enter the mesh.
func localNetworks(facts hostnet.Facts, attached []site.Attachment) (found []fw.Network) {
	for _, i := range withoutAttached(facts, attached).Interfaces {
		if !i.Up || i.Ours || i.Loopback {
			continue
		}
		n := fw.Network{Link: i.Name, Index: i.Index, Uplink: isUplink(facts, i.Name)}
		if !n.Uplink {
			n.Virtual = i.Virtual
		}
		for _, a := range i.Addresses {
			p := a.Prefix.Masked()
			isSubnet := a.Prefix.Addr().IsGlobalUnicast() && !p.IsSingleIP()
			if isSubnet && !slices.Contains(n.Subnets, p) {
				n.Subnets = append(n.Subnets, p)
			}
		}
		found = append(found, n)
	}
	return found
}

func (h *kernel) Admits(addr netip.Addr) bool {
	return slices.ContainsFunc(h.Facts().InterfaceFor(cidr.Host(addr)), func(i hostnet.Interface) bool {
		return h.fw.table.Admits(i.Name, addr)
	})
}

// blockedWarnings warns of the unannounced networks that a NAT rule of this host would let into the mesh, and that the
// nftables table keeps out. link is the overlay interface.
func blockedWarnings(blocked []fw.Subnet, link string) (found []finding.Finding) {
	for _, s := range blocked {
		found = append(found, finding.Finding{
			Cause: fmt.Sprintf("%v on %s is not announced, so its packets for other sites are dropped, "+
				"although a source NAT rule of this host matches them", s.Prefix, s.Link),
			Fix: fmt.Sprintf("to keep the network out of the mesh, limit that rule to the uplink; to let the network in, announce it, "+
				"or add a rule that names the mesh's interface (-s %v -o %s -j MASQUERADE)", s.Prefix, link),
		})
	}
	return found
}

// droppedWarnings warns of the unannounced sources outside of those networks whose packets the table has dropped.
// The fix names the connected subnet of the first source, if there is such a subnet.
func droppedWarnings(sources []netip.Addr, networks []fw.Network, link string) []finding.Finding {
	if len(sources) == 0 {
		return nil
	}
	var names []string
	for _, a := range sources {
		names = append(names, a.String())
	}
	network := "NETWORK"
	for _, n := range networks {
		if at := slices.IndexFunc(n.Subnets, func(p netip.Prefix) bool { return p.Contains(sources[0]) }); at >= 0 {
			network = n.Subnets[at].String()
		}
	}
	return []finding.Finding{{
		Cause: "packets for other sites were dropped in the last minutes, " +
			"because their sources are not announced: " + strings.Join(names, ", "),
		Fix: fmt.Sprintf("to let a network in, grant it (meshd grants add GATEWAY %s on an issuer) and announce it, "+
			"or add a source NAT rule that names the mesh's interface (-s %[1]s -o %s -j MASQUERADE)", network, link),
	}}
}
