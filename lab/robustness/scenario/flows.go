package scenario

import (
	"fmt"
	"net/netip"
)

// The protocols of flows. A flow of ICMP is an echo request, and a flow of DNS is only a query to the sender's gateway.
const (
	TCP  = "tcp"
	UDP  = "udp"
	ICMP = "icmp"
	DNS  = "dns"
)

// Query is a kind of DNS name.
type Query string

// The names that flows resolve.
const (
	MeshZone      Query = "name in the mesh's zone"
	InDomain      Query = "name in a granted domain"
	Withheld      Query = "name in a granted domain that is not served"
	Reverse       Query = "reverse name that only the site's server knows"
	PublicName    Query = "public name"
	PrivateRecord Query = "public name with a private address"
)

// Ports are the destination ports of the flows that run in every step. The last port is in Linux's range of client ports.
var Ports = []uint16{22, 80, 40000}

// Flow is a kind of connection between two endpoints.
type Flow struct {
	From, To    Endpoint
	Protocol    string
	Port        uint16
	Family      int   // the index in Addrs
	Query       Query // the name that the sender resolves first, if any
	LowPort     bool  // the source port is below the range of client ports
	Established bool  // the connection was opened before the last operation
}

// Protocols returns the protocols in which the laboratory can connect the endpoints of the flow.
func (f Flow) Protocols() []string {
	if f.From.Netstack() || f.To.Is(Container) {
		return []string{TCP, UDP}
	}
	return []string{TCP, UDP, ICMP}
}

// Echoed reports whether the destination has a socket that receives the flow, so that the flow can be established.
func (f Flow) Echoed() bool { return f.Protocol == TCP || f.Protocol == UDP }

// Local reports whether the flow stays in the LAN and on the gateway, where it needs no meshd.
func (f Flow) Local() bool {
	return f.From.Site.N == f.To.Site.N && f.From.Is(Host, Container) && f.To.Is(Host, Container, Gateway)
}

// Masqueraded reports whether the destination must see a gateway of its site as the source.
func (f Flow) Masqueraded() bool { return f.To.Site.Has(SNAT) && f.To.Is(Host) && !f.Local() }

// Overlay reports whether the flow runs between overlay addresses, because the name of a member stands for that address.
func (f Flow) Overlay() bool { return f.Query != "" && f.To.Member() }

// OverlaySource reports whether the flow comes from an overlay address. A rootless member prefers its granted IPv6
// address only if that address has a longer prefix in common with the destination (RFC 6724, section 5, rule 8).
func (f Flow) OverlaySource() bool {
	return f.Overlay() || f.From.Netstack() && f.Family == 1 && (f.To.Is(Internet) || !f.From.Mesh[1].IsValid())
}

// Fallbacks returns the flows that a TCP dial of a member's name tries after the overlay address.
func (f Flow) Fallbacks() (flows []Flow) {
	if !f.Overlay() || f.Protocol != TCP {
		return nil
	}
	f.Query = ""
	for f.Family = range families(f.To, f.To) {
		flows = append(flows, f)
	}
	return flows
}

// Destination is the address that the sender uses, unless the sender resolves a name.
func (f Flow) Destination() netip.Addr {
	switch {
	case f.Local() && f.To.Is(Host):
		return f.To.Local[f.Family]
	case f.Local():
		return f.To.Site.LAN(GatewayHost)[f.Family]
	}
	return f.To.Mesh[f.Family]
}

func (f Flow) String() string {
	text := fmt.Sprintf("%s > %s %s/%d %v", f.From.Name, f.To.Name, f.Protocol, f.Port, f.Destination())
	if f.Query != "" {
		text += " by a " + string(f.Query)
	}
	if f.LowPort {
		text += " from a low port"
	}
	if f.Established {
		text += " established"
	}
	return text
}

// Flows returns the flows of every step: TCP, UDP and DNS queries for each tested pair of endpoints. The other properties are drawn.
func (sc Scenario) Flows() (flows []Flow) {
	endpoints := sc.Endpoints()
	for _, from := range endpoints {
		for _, to := range endpoints {
			if !tested(from, to) {
				continue
			}
			flows = append(flows, sc.drawFlow(from, to, TCP), sc.drawFlow(from, to, UDP))
			for _, query := range queries(from, to) {
				flows = append(flows, Flow{From: from, To: to, Protocol: DNS, Port: 53, Query: query})
			}
		}
	}
	return flows
}

func (sc Scenario) drawFlow(from, to Endpoint, protocol string) Flow {
	r := random(sc.Seed, from.Name+to.Name+protocol)
	f := Flow{From: from, To: to, Protocol: protocol, Port: pick(r, Ports), Family: r.IntN(2) % families(from, to)}
	hasName := from.Netstack() && to.Is(Rootless, Leaf, PoolLaptop, Host) || from.Is(Host, Container, Phone, Client) && (to.Is(Host) || to.Attached())
	if r.IntN(3) == 0 && hasName && !f.Local() {
		f.Query = MeshZone
		if to.Site.Domain() != "" && !to.Member() {
			f.Query = InDomain
		}
	}
	f.LowPort = r.IntN(3) == 0 && !from.Netstack()
	return f
}

// families returns the number of address families that both endpoints have.
func families(from, to Endpoint) int {
	if from.Mesh[1].IsValid() && to.Mesh[1].IsValid() {
		return 2
	}
	return 1
}

// queries returns the DNS queries of an endpoint about another endpoint.
func queries(from, to Endpoint) []Query {
	switch {
	case from.Is(Host) && to.Is(Internet):
		return []Query{PublicName, PrivateRecord}
	case from.Is(Host) && to.Is(Host) && to.Site.Domain() != "":
		return []Query{InDomain, Withheld, Reverse}
	case from.Is(Guest, Outsider) && to.Is(Host) && to.Site.N == Hub.N:
		return []Query{MeshZone}
	}
	return nil
}

// Pairs returns, in random order, a flow for each pair of endpoints and each address family to which an ACL applies.
func (sc Scenario) Pairs() (flows []Flow) {
	endpoints := sc.Endpoints()
	for _, from := range endpoints {
		for _, to := range endpoints {
			f := Flow{From: from, To: to, Protocol: TCP, Port: Ports[0]}
			if from.InMesh() && (to.InMesh() || to.Is(Internet)) && !f.Local() && tested(from, to) {
				for f.Family = range families(from, to) {
					flows = append(flows, f)
				}
			}
		}
	}
	random(sc.Seed, "pairs").Shuffle(len(flows), func(i, j int) { flows[i], flows[j] = flows[j], flows[i] })
	return flows
}

// tested selects the pairs of endpoints. An endpoint outside the mesh needs no more than one peer at each site.
func tested(from, to Endpoint) bool {
	sameSite := from.Site.N == to.Site.N
	switch {
	case from.Name == to.Name, from.Is(Resolver, Internet, Neighbour, Silent, StaticRoute, Summary), to.Is(Outsider, Guest):
		return false
	case to.Is(Summary):
		return from.Site.N == Hub.N
	case to.Is(Silent):
		return !sameSite && from.Is(Host)
	case to.Is(StaticRoute):
		return sameSite && from.Is(Host)
	case from.Is(Gateway): // only a WireGuard interface has no address of its own
		return sameSite && to.Is(Phone)
	case to.Is(Internet):
		return from.Site.Has(ViaExit) && (from.Is(Host) || from.Attached() || from.Netstack())
	case to.Is(Neighbour):
		return from.Site.Has(ViaExit) && (from.Is(Host) && from.Site.Has(IsRouter) || from.Netstack())
	case to.Is(Resolver):
		return from.Is(Container, Outsider, Guest) || from.Is(Host) && !from.Site.Has(ViaExit)
	case from.Is(Guest) && sameSite:
		return to.Attached()
	case from.Is(Outsider, Guest, Management):
		return !sameSite && to.Is(Host)
	case to.Is(Management):
		return !sameSite && from.Is(Host)
	case from.Name == from.Site.Label("ci-2"), to.Name == to.Site.Label("ci-2"):
		return sameSite && from.Kind == to.Kind
	}
	return true
}
