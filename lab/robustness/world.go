//go:build linux

package main

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// The underlay is one segment. The last byte of an address is 1 for the hub, 10N to 10N+9 for the gateways and members of
// site N, and from 100 on for attached peers and for the provider, which is the next hop of every default route.
const (
	wan      = "wan"
	uplink   = "wan0"
	provider = 254

	providerHost = "isp"

	meshPort          = 17946
	wireGuardPort     = 51820
	openVPNPort       = 1195
	openVPNServerPort = 1194
)

// meshRanges contain the addresses of all sites.
var meshRanges = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("fd00::/16")}

// tunnelled returns the ranges of one family that the hosts and attached peers of a site send to its gateway.
func tunnelled(s scenario.Site, family int) []netip.Prefix {
	if s.Has(scenario.ViaExit) {
		return []netip.Prefix{meshRanges[family], subnets(scenario.Web, 24)[family]}
	}
	return meshRanges[family : family+1]
}

func underlay(host int, dualStack bool) (addrs scenario.Addrs) {
	addrs[0] = netip.AddrFrom4([4]byte{203, 0, 113, byte(host)})
	if dualStack {
		addrs[1] = netip.MustParseAddr(fmt.Sprint("2001:db8::", host))
	}
	return addrs
}

// publicHost returns the last byte of the public address of a site's i-th gateway.
func publicHost(s scenario.Site, i int) int {
	switch {
	case s.N == scenario.Hub.N:
		return 1
	case s.Has(scenario.Beside):
		return 10 * s.N
	}
	return 10*s.N + i
}

// valid returns the addresses that are set.
func valid(addrs scenario.Addrs) []netip.Addr {
	if addrs[1].IsValid() {
		return addrs[:]
	}
	return addrs[:1]
}

// prefixes gives each address the prefix length of its family.
func prefixes(addrs scenario.Addrs, bits4, bits6 int) (all []netip.Prefix) {
	for i, a := range valid(addrs) {
		all = append(all, netip.PrefixFrom(a, []int{bits4, bits6}[i]))
	}
	return all
}

// subnets returns the IPv4 prefix of this length, and the /64, that contain the addresses.
func subnets(addrs scenario.Addrs, bits4 int) (all []netip.Prefix) {
	for _, p := range prefixes(addrs, bits4, 64) {
		all = append(all, p.Masked())
	}
	return all
}

// builder declares the laboratory of a scenario.
type builder struct {
	netlab.Topology
	traffic *traffic
}

// plug adds an interface to a host, and declares the host and the network if they are new.
func (b *builder) plug(host, network, name string, addrs scenario.Addrs) *netlab.HostSpec {
	if b.Host(host) == nil {
		b.Hosts = append(b.Hosts, netlab.HostSpec{Name: host, Sysctls: map[string]string{"net.ipv4.conf.all.accept_redirects": "0", "net.ipv4.ping_group_range": "0 0"}})
	}
	h := b.Host(host)
	h.Interfaces = append(h.Interfaces, netlab.Iface{Net: network, Name: name, Addrs: prefixes(addrs, 24, 64)})
	// A host would keep a redirect to a gateway beyond a failover.
	h.Sysctls["net.ipv4.conf."+name+".accept_redirects"], h.Sysctls["net.ipv6.conf."+name+".accept_redirects"] = "0", "0"
	for _, n := range b.Nets {
		if n.Name == network {
			return h
		}
	}
	b.Nets = append(b.Nets, netlab.Net{Name: network, Prefixes: subnets(addrs, 24)})
	return h
}

func topology(sc scenario.Scenario, t *traffic) netlab.Topology {
	b := builder{traffic: t}
	b.plug(providerHost, wan, uplink, underlay(provider, true))
	for _, s := range sc.AllSites() {
		b.site(s)
	}
	// The hub does not pass on what it attracts with a public range.
	b.Host(scenario.Hub.Issuer()).Firewall += chain("hub", "filter", "forward",
		"iifname pm0 ip daddr "+publicRange+" drop")
	for i, e := range sc.Endpoints() {
		if place := placements[e.Kind]; place != nil {
			place(&b, e, i)
		}
	}
	return b.Topology
}

// chain returns an nftables table with one base chain.
func chain(table, kind, hook string, rules ...string) string {
	priority := map[string]int{"nat prerouting": -100, "nat postrouting": 100}[kind+" "+hook]
	return fmt.Sprintf("table inet %s {\nchain %s {\ntype %s hook %s priority %d\n%s\n}\n}\n", table, hook, kind, hook, priority, strings.Join(rules, "\n"))
}

// site adds the gateways of a site, and its router if no gateway is the router.
func (b *builder) site(s scenario.Site) {
	lan, router := s.Label("lan"), s.Label("router")
	var forwards []string
	for i, name := range s.Gateways() {
		own := s.LAN(scenario.GatewayHost + i)
		h := b.plug(name, lan, "lan0", own)
		if s.Has(scenario.ForeignMark) {
			h.Firewall += chain("shaper", "filter", "forward", "ct mark set 0x10")
		}
		if s.Has(scenario.IsRouter) {
			b.connect(name, s, underlay(publicHost(s, i), s.Has(scenario.DualStack)))
			continue
		}
		h.Gateways = valid(s.LAN(scenario.RouterHost))
		ports := fmt.Sprint(meshPort + i)
		if (i == 1) == s.Has(scenario.AtStandby) {
			ports += fmt.Sprintf(", %d, %d, %d", wireGuardPort, openVPNPort, openVPNServerPort)
		}
		forwards = append(forwards, fmt.Sprintf("iifname wan0 udp dport { %s } dnat ip to %v", ports, own[0]))
	}
	if s.Has(scenario.Beside) {
		b.plug(router, lan, "lan0", s.LAN(scenario.RouterHost)).Firewall = chain("forwards", "nat", "prerouting", forwards...)
		b.connect(router, s, underlay(publicHost(s, 0), false))
	}
}

// blocked has, for each kind of path, the first underlay host with which a site cannot exchange UDP.
var blocked = map[scenario.Value]int{scenario.Relayed: 2, scenario.TLS: 1, scenario.Proxy: 1}

// connect gives a router of a site its uplink.
func (b *builder) connect(host string, s scenario.Site, public scenario.Addrs) {
	h := b.plug(host, wan, uplink, public)
	h.Forward, h.Gateways = true, valid(underlay(provider, public[1].IsValid()))
	h.Firewall += chain("uplink", "nat", "postrouting", "oifname wan0 meta nfproto ipv4 masquerade")
	if s.Has(scenario.Proxy) {
		h.Firewall += chain("proxy_only", "filter", "postrouting", "oifname wan0 tcp dport 443 drop")
	}
	for path, first := range blocked {
		if !s.Has(path) {
			continue
		}
		for _, side := range [][3]string{{"prerouting", "iifname", "saddr"}, {"postrouting", "oifname", "daddr"}} {
			add := func(first, last int, verdict string) {
				from, to := underlay(first, true), underlay(last, true)
				h.Firewall += chain("blocked", "filter", side[0],
					fmt.Sprintf("%s wan0 ip %s %v-%v meta l4proto udp %s", side[1], side[2], from[0], to[0], verdict),
					fmt.Sprintf("%s wan0 ip6 %s %v-%v meta l4proto udp %s", side[1], side[2], from[1], to[1], verdict))
			}
			if s.Has(scenario.OwnOrg) { // "meshd join" uses no relay, so the site's own daemons need a direct path to their issuer
				add(10*s.N, 10*s.N+9, "accept")
			}
			add(first, 99, "drop")
		}
	}
}

// placements add the host of each kind of endpoint. i is unique among the endpoints.
var placements = map[scenario.Value]func(b *builder, e scenario.Endpoint, i int){
	scenario.Resolver: func(b *builder, e scenario.Endpoint, _ int) { b.plug(e.Name, "public", "eth0", e.Local) },
	scenario.Internet: func(b *builder, e scenario.Endpoint, _ int) {
		next := scenario.Addrs{e.Local[0].Prev(), e.Local[1].Prev()}
		b.plug(e.Name, e.Name, "eth0", e.Local).Gateways = valid(next)
		b.plug(providerHost, e.Name, "web0", next).Forward = true
	},
	scenario.Neighbour:   func(b *builder, e scenario.Endpoint, _ int) { b.plug(e.Name, wan, uplink, e.Local) },
	scenario.Summary:     func(b *builder, e scenario.Endpoint, _ int) { b.plug(e.Name, e.Name, "eth0", e.Local) }, // no gateway has that network
	scenario.Host:        (*builder).inLAN,
	scenario.Outsider:    (*builder).inLAN,
	scenario.StaticRoute: (*builder).behindStaticRoute,
	scenario.Silent: func(b *builder, e scenario.Endpoint, i int) {
		b.inLAN(e, i)
		b.Host(e.Name).Firewall = chain("silent", "filter", "input", "drop")
	},
	scenario.Container: func(b *builder, e scenario.Endpoint, _ int) {
		gateway := b.behindGateway(e, "ct0")
		gateway.Forward = true
		gateway.Firewall += chain("containers", "nat", "postrouting", "ip saddr 172.17.0.0/24 oifname != ct0 masquerade")
		ports := make(map[string]bool)
		for s := range b.traffic.services(e) {
			ports[fmt.Sprint(s.port)] = true
		}
		published := strings.Join(slices.Sorted(maps.Keys(ports)), ", ")
		gateway.Firewall += chain("containers", "nat", "prerouting",
			fmt.Sprintf("fib daddr type local meta l4proto { tcp, udp } th dport { %s } dnat ip to %v", published, e.Local[0]))
	},
	scenario.Guest: func(b *builder, e scenario.Endpoint, _ int) {
		b.behindGateway(e, "guest0").Firewall += chain("guests", "nat", "postrouting", "ip saddr 172.31.0.0/24 masquerade") +
			chain("guests", "filter", "forward", "iifname guest0 oifname lan0 drop")
	},
	scenario.Management: func(b *builder, e scenario.Endpoint, _ int) { b.behindGateway(e, "mgmt0") },
	scenario.Phone:      (*builder).attachedPeer,
	scenario.Client:     (*builder).attachedPeer,
	scenario.Router:     (*builder).attachedPeer,
	scenario.Rootless:   (*builder).member,
	scenario.Leaf:       (*builder).member,
	scenario.PoolLaptop: (*builder).member,
	scenario.Office:     (*builder).member,
	scenario.Ephemeral:  (*builder).member,
}

func (b *builder) inLAN(e scenario.Endpoint, _ int) {
	next := e.Site.LAN(scenario.GatewayHost)
	if e.Site.Has(scenario.Beside) {
		next = e.Site.LAN(scenario.RouterHost)
	}
	b.plug(e.Name, e.Site.Label("lan"), "eth0", e.Local).Gateways = valid(next)[:len(valid(e.Local))]
}

// behindGateway connects the endpoint to an interface of its gateway, and returns that gateway.
func (b *builder) behindGateway(e scenario.Endpoint, name string) *netlab.HostSpec {
	next := scenario.Addrs{e.Local[0].Prev()}
	b.plug(e.Name, e.Name, "eth0", e.Local).Gateways = valid(next)
	return b.plug(e.Daemon, e.Name, name, next)
}

// behindStaticRoute connects the endpoint to each gateway of its site through a transit network.
func (b *builder) behindStaticRoute(e scenario.Endpoint, _ int) {
	transit := func(host int) scenario.Addrs { return scenario.Addrs{netip.AddrFrom4([4]byte{172, 30, 0, byte(host)})} }
	next := transit(scenario.RouterHost)
	b.plug(e.Name, e.Name, "eth0", e.Local)
	b.plug(e.Name, e.Site.Label("transit"), "eth1", next).Gateways = valid(transit(scenario.GatewayHost))
	for i, name := range e.Site.Gateways() {
		gateway := b.plug(name, e.Site.Label("transit"), "transit0", transit(scenario.GatewayHost+i))
		gateway.Forward = true
		gateway.Routes = append(gateway.Routes, netlab.Route{Dst: subnets(e.Local, 28)[0], Via: next[0]})
	}
}

// An attached peer has no default route: what its tunnel does not take is not meshd's concern.
func (b *builder) attachedPeer(e scenario.Endpoint, i int) {
	b.plug(e.Name, wan, uplink, underlay(100+i, false))
}

// The members of a site are consecutive endpoints, and there are at most three.
func (b *builder) member(e scenario.Endpoint, i int) {
	b.plug(e.Name, wan, uplink, underlay(10*e.Site.N+5+i%5, false)).Gateways = valid(underlay(provider, false))
}
