package meshlab

import (
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// Site is one of an [Internet]: a LAN with one host, which has the name of the site, and the
// uplink of its gateway. Site number N, from 1 on:
//
//	NAME .9 ─ 10.0.N.0/24 ─ gw-NAME ─ (192.168.N.0/24 ─ NAME-nat1 ─ 100.64.N.0/24 ─ NAME-nat0) ─ 203.0.113.N
type Site struct {
	Name string
	// NATs hide the gateway, the outermost first; two at most. Their Out is filled in.
	NATs []netlab.NAT
	// NoUDP makes the outermost let no UDP out.
	NoUDP bool
	// Stack is what a gateway without NATs has; zero means IPv4.
	Stack netlab.Stack
	// NAT64 gives it IPv6 alone, and access to IPv4 through the distribution's tayga.
	NAT64 bool
	// Backup is a second uplink, wan1, through a NAT of its own; the first one needs one too.
	Backup bool
	// Pair adds a second gateway without NAT. The distribution's keepalived moves the router's address.
	Pair bool
	// Relays lets it relay, also over TLS. The first site founds the mesh, and may anyway.
	Relays bool
	// Laptop grants it one address in place of its LAN.
	Laptop bool
	// Link is the link to the internet, in both directions.
	Link netlab.Link
	// Args are further ones of "meshd run".
	Args []string
	// Config is the text of meshd.yaml; empty means that there is none.
	Config string
}

// Symmetric is a NAT with another port for each destination, Home one with the same for all.
var (
	Symmetric = []netlab.NAT{{Ports: netlab.RandomPorts}}
	Home      = []netlab.NAT{{Ports: netlab.KeepPorts}}
)

// Kinds are NATs of RFC 4787.
func Kinds(kinds ...natbox.Options) (nats []netlab.NAT) {
	for _, k := range kinds {
		nats = append(nats, netlab.NAT{Kind: &k})
	}
	return nats
}

// Gateways are the names of its gateways, as hosts and in the mesh.
func (s Site) Gateways() []string {
	if s.Pair {
		return []string{"gw-" + s.Name, "gw-" + s.Name + "-b"}
	}
	return []string{"gw-" + s.Name}
}

func prefixf(format string, args ...any) netip.Prefix {
	return netip.MustParsePrefix(fmt.Sprintf(format, args...))
}

func plug(net, name string, addrs ...netip.Prefix) netlab.Iface {
	return netlab.Iface{Net: net, Name: name, Addrs: addrs}
}

// second is added to the number of a site for its second gateway or uplink.
const second = 100

func topologyOf(sites []Site) netlab.Topology {
	t := netlab.Topology{Nets: []netlab.Net{{Name: "internet", Prefixes: []netip.Prefix{prefixf("203.0.113.0/24"), prefixf("2001:db8::/64")}}}}
	for i, s := range sites {
		n := i + 1
		t.Nets = append(t.Nets, netlab.Net{Name: s.Name, Prefixes: []netip.Prefix{prefixf("10.0.%d.0/24", n)}})
		for k, name := range s.Gateways() {
			wan, next := s.uplink(&t, s.Name, n+k*second)
			own := 1
			if s.Pair {
				own = 2 + k
			}
			gw := netlab.HostSpec{Name: name, Gateways: next, Interfaces: []netlab.Iface{wan, plug(s.Name, "lan0", prefixf("10.0.%d.%d/24", n, own))}}
			if s.Backup {
				wan, _ = s.uplink(&t, s.Name+"-backup", n+second)
				wan.Name = "wan1"
				gw.Interfaces = append(gw.Interfaces, wan)
			}
			t.Hosts = append(t.Hosts, gw)
		}
		t.Hosts = append(t.Hosts, netlab.HostSpec{
			Name: s.Name, Interfaces: []netlab.Iface{plug(s.Name, "eth0", prefixf("10.0.%d.9/24", n))}, Gateways: []netip.Addr{prefixf("10.0.%d.1/24", n).Addr()},
		})
	}
	return t
}

// uplink adds the routers before a gateway, and returns its interface and its next hop.
func (s Site) uplink(t *netlab.Topology, name string, n int) (wan netlab.Iface, next []netip.Addr) {
	wan = netlab.Iface{Net: "internet", Name: "wan0", Out: s.Link, In: s.Link}
	if s.Stack != netlab.IPv6 {
		wan.Addrs = append(wan.Addrs, prefixf("203.0.113.%d/24", n))
	}
	if s.Stack&netlab.IPv6 != 0 {
		wan.Addrs = append(wan.Addrs, prefixf("2001:db8::%d/64", n))
	}
	nats := s.NATs
	if s.NAT64 {
		nats = []netlab.NAT{{}}
	}
	for level, nat := range nats {
		inside := prefixf("192.168.%d.1/24", n)
		switch {
		case s.NAT64:
			inside = prefixf("2001:db8:%d::1/64", n)
		case level < len(nats)-1:
			inside = prefixf("100.64.%d.1/24", n)
		}
		nat.Out = "wan0"
		router := netlab.HostSpec{Name: fmt.Sprintf("%s-nat%d", name, level), Forward: true, Gateways: next, NAT: []netlab.NAT{nat}}
		router.Interfaces = []netlab.Iface{wan, plug(router.Name, "lan0", inside)}
		if nat.Kind == nil {
			// As routers do. Else the kernel tracks what came too early, and takes its port for used.
			router.Firewall = "table inet router {\nchain in {\ntype filter hook input priority 0; iifname wan0 meta l4proto udp drop\n}\n}\n"
		}
		if s.NoUDP && level == 0 {
			router.Firewall += netlab.WithoutUDP("wan0")
		}
		t.Nets = append(t.Nets, netlab.Net{Name: router.Name, Prefixes: []netip.Prefix{inside.Masked()}})
		t.Hosts = append(t.Hosts, router)
		wan, next = plug(router.Name, "wan0", netip.PrefixFrom(inside.Addr().Next(), inside.Bits())), []netip.Addr{inside.Addr()}
	}
	return wan, next
}
