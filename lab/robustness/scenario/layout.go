package scenario

import (
	"fmt"
	"net/netip"
	"slices"
)

// MeshName is the name of the mesh, and so of the founder's organisation.
const MeshName = "planet"

// The kinds of endpoints that a site has without a draw.
const (
	Gateway    Value = "gateway"    // services at the LAN address of the preferred gateway, unless a container has the ports
	Outsider   Value = "outsider"   // a host in the part of the LAN that is not granted
	Guest      Value = "guest"      // a host of a guest network, which the gateway masquerades by source
	Management Value = "management" // a host behind another interface of the preferred gateway
	Resolver   Value = "resolver"   // a public service behind the default route
	Internet   Value = "internet"   // a public service that a site reaches through its exit node
	Neighbour  Value = "neighbour"  // a host in the subnet of the exit's uplink
)

// Name is the name of the site in the mesh.
func (s Site) Name() string { return s.Label("main") }

// Label is a name that belongs to the site. It begins with the site prefix of the site's organisation.
func (s Site) Label(suffix string) string { return fmt.Sprintf("s%d-%s", s.N, suffix) }

// Org is the name of the site's organisation.
func (s Site) Org() string {
	if s.Has(OwnOrg) {
		return fmt.Sprint("org", s.N)
	}
	return MeshName
}

// Gateways returns the names of the site's gateways, the preferred one first.
func (s Site) Gateways() []string {
	if s.Has(Pair) {
		return []string{s.Label("a"), s.Label("b")}
	}
	return []string{s.Label("a")}
}

// LastGateway is the name of the standby, or of the only gateway.
func (s Site) LastGateway() string { return s.Gateways()[len(s.Gateways())-1] }

// Domain returns the DNS domain that the site serves, or the empty string.
func (s Site) Domain() string {
	switch {
	case s.Has(Domain):
		return fmt.Sprintf("s%d.corp.lan", s.N)
	case s.Has(PublicDomain):
		return fmt.Sprintf("s%d.example.org", s.N)
	}
	return ""
}

// Ranges returns an IPv4 and an IPv6 prefix with all addresses that the site and its members have in the mesh.
func (s Site) Ranges() []netip.Prefix {
	return []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.%d.0.0/16", s.N)), netip.MustParsePrefix(fmt.Sprintf("fd00:%d::/32", s.N))}
}

// Issuer is the name of the first issuer of the site's organisation.
func (s Site) Issuer() string {
	if s.Has(OwnOrg) {
		return s.Label("a")
	}
	return Hub.Label("a")
}

// Addrs is an IPv4 address and, unless the second element is zero, an IPv6 address.
type Addrs [2]netip.Addr

// Web has the addresses of the endpoint of the kind Internet.
var Web = Addrs{netip.MustParseAddr("192.0.2.80"), netip.MustParseAddr("2001:db8:80::80")}

// Subnet is the third byte of a site's IPv4 addresses, and the third group of its IPv6 addresses.
type Subnet int

// The subnets of a site.
const (
	LANSubnet Subnet = 1 + iota
	ManagementSubnet
	RouterSubnet
	PhoneSubnet
	RootlessSubnet
	PoolSubnet
	TunnelSubnet
	ClientSubnet
	SummarySubnet
)

// The hosts of a LAN. A site with PartOfLAN is granted the /28 that begins with its host.
const (
	RouterHost   = 1
	LANHost      = 64
	GatewayHost  = 65 // and 66 for the standby
	SilentHost   = 70
	OutsiderHost = 200
)

// Addrs returns the addresses that a host of a subnet has in the mesh.
func (s Site) Addrs(subnet Subnet, host int) Addrs {
	return s.addrs(fmt.Sprintf("10.%d.%d.%d", s.N, subnet, host), fmt.Sprintf("fd00:%d:%d::%d", s.N, subnet, host))
}

// LAN returns the addresses that a host has in the LAN. All mapped sites use the same.
func (s Site) LAN(host int) Addrs {
	if s.Has(Mapped) {
		return s.addrs(fmt.Sprint("192.168.1.", host), fmt.Sprint("fd99:1::", host))
	}
	return s.Addrs(LANSubnet, host)
}

func (s Site) addrs(v4, v6 string) Addrs {
	if s.Has(DualStack) {
		return Addrs{netip.MustParseAddr(v4), netip.MustParseAddr(v6)}
	}
	return only(v4)
}

func only(v4 string) Addrs { return Addrs{netip.MustParseAddr(v4)} }

// Endpoint sends and receives flows. It is a host of the laboratory, except that a Gateway is its gateway's host.
type Endpoint struct {
	Name     string
	Kind     Value
	Site     Site
	SiteName string // a member may have a site of its own in the mesh
	Daemon   string // the meshd that it depends on; empty for the active gateway of the site
	Mesh     Addrs  // as other sites see it
	Local    Addrs  // on its own interface
}

// Is reports whether the endpoint is of one of the kinds.
func (e Endpoint) Is(kinds ...Value) bool { return slices.Contains(kinds, e.Kind) }

// InMesh reports whether the endpoint is, or can become, part of the mesh.
func (e Endpoint) InMesh() bool {
	return !e.Is(Outsider, Guest, Resolver, Internet, Neighbour, Silent, StaticRoute, Summary)
}

// Member reports whether the endpoint runs a meshd of its own.
func (e Endpoint) Member() bool { return e.Netstack() || e.Is(Ephemeral) }

// Netstack reports whether the endpoint is a member without a TUN interface.
func (e Endpoint) Netstack() bool { return e.Is(Rootless, Office, Leaf, PoolLaptop) }

// Attached reports whether the endpoint has a tunnel to a gateway.
func (e Endpoint) Attached() bool { return e.Is(Phone, Router, Client) }

// FirstMember returns the member that an event at the site revokes.
func (sc Scenario) FirstMember(s Site) Endpoint {
	all := sc.Endpoints()
	return all[slices.IndexFunc(all, func(e Endpoint) bool { return e.Site.N == s.N && e.Member() })]
}

// Endpoints returns the public services, and the endpoints of all sites.
func (sc Scenario) Endpoints() []Endpoint {
	all := []Endpoint{{Name: "isp", Kind: Resolver, Mesh: only("198.51.100.53"), Local: only("198.51.100.53")}}
	if sc.UsesExit() {
		all = append(all, Endpoint{"web", Internet, Hub, Hub.Name(), Hub.Issuer(), Web, Web})
		neighbour := only("203.0.113.253")
		all = append(all, Endpoint{"neighbour", Neighbour, Hub, Hub.Name(), Hub.Issuer(), neighbour, neighbour})
	}
	for _, s := range sc.AllSites() {
		add := func(present bool, kind Value, name, site, daemon string, mesh, local Addrs) {
			if local == (Addrs{}) {
				local = mesh
			}
			if present {
				all = append(all, Endpoint{s.Label(name), kind, s, s.Label(site), daemon, mesh, local})
			}
		}
		a, attachAt, gateway := s.Label("a"), s.Label("a"), s.Addrs(LANSubnet, GatewayHost)
		if s.Has(AtStandby) {
			attachAt = s.Label("b")
		}
		add(true, Host, "host", "main", "", s.Addrs(LANSubnet, LANHost), s.LAN(LANHost))
		if s.N == Hub.N {
			continue
		}
		add(!s.Has(Container), Gateway, "a", "main", a, gateway, s.LAN(GatewayHost))
		add(s.Has(Container), Container, "container", "main", a, Addrs{gateway[0]}, only("172.17.0.2"))
		add(s.Has(PartOfLAN), Outsider, "outsider", "main", "", Addrs{s.LAN(OutsiderHost)[0]}, Addrs{})
		add(s.Has(IsRouter), Guest, "guest", "main", a, only("172.31.0.2"), Addrs{})
		add(sc.Has(LaterGrant, s.N), Management, "bmc", "main", a, Addrs{s.Addrs(ManagementSubnet, 2)[0]}, Addrs{})
		add(s.Has(Silent), Silent, "silent", "main", "", Addrs{s.Addrs(LANSubnet, SilentHost)[0]}, Addrs{s.LAN(SilentHost)[0]})
		add(s.Has(StaticRoute), StaticRoute, "sip", "main", "", only("192.0.2.200"), Addrs{})
		add(s.Has(Summary), Summary, "lost", "main", "", Addrs{s.Addrs(SummarySubnet, 2)[0]}, Addrs{})
		add(s.Has(Phone), Phone, "phone", "main", attachAt, s.Addrs(PhoneSubnet, 7), Addrs{})
		add(s.Has(Router), Router, "branch", "main", attachAt, s.Addrs(RouterSubnet, 1), Addrs{})
		add(s.Has(Client), Client, "client", "main", attachAt, s.Addrs(ClientSubnet, 9), Addrs{})
		add(s.Has(Rootless), Rootless, "laptop", "home", s.Label("laptop"), s.Addrs(RootlessSubnet, 1), Addrs{})
		add(s.Has(Office), Office, "laptop", "main", s.Label("laptop"), s.Addrs(RootlessSubnet, 1), Addrs{})
		add(s.Has(Leaf), Leaf, "app-1", "app", s.Label("app-1"), Addrs{s.Addrs(RootlessSubnet, 1)[0]}, Addrs{})
		add(s.Has(PoolLaptop), PoolLaptop, "lap-1", "lap", s.Label("lap-1"), Addrs{s.Addrs(RootlessSubnet, 1)[0]}, Addrs{})
		for i := 1; i <= 2; i++ {
			name := fmt.Sprint("ci-", i)
			add(s.Has(Ephemeral), Ephemeral, name, "ci", s.Label(name), Addrs{s.Addrs(PoolSubnet, i)[0]}, Addrs{})
		}
	}
	return all
}
