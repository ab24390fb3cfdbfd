//go:build crowd && linux

package fleet

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// TestRealFleet runs in real time, with the kernel's sockets and NAT. All members are in this process.
func TestRealFleet(t *testing.T) {
	check(t, netlab.Elevate())
	iface := func(net, addr string) netlab.Iface {
		return netlab.Iface{Net: net, Name: net + "0", Addrs: []netip.Prefix{netip.MustParsePrefix(addr + "/24")}}
	}
	topology := netlab.Topology{
		Nets: []netlab.Net{
			{Name: "wan", Prefixes: []netip.Prefix{netip.MustParsePrefix("203.0.113.0/24")}},
			{Name: "lan", Prefixes: []netip.Prefix{netip.MustParsePrefix("172.20.0.0/24")}},
		},
		Hosts: []netlab.HostSpec{
			{Name: "nat", Interfaces: []netlab.Iface{iface("wan", "203.0.113.254"), iface("lan", "172.20.0.1")}, Forward: true, NAT: []netlab.NAT{{Out: "wan0"}}},
			{Name: "pods", Interfaces: []netlab.Iface{iface("lan", "172.20.0.2")}, Gateways: []netip.Addr{netip.MustParseAddr("172.20.0.1")}},
		},
	}
	for i := range gateways + replicas {
		topology.Hosts = append(topology.Hosts, netlab.HostSpec{Name: fmt.Sprint("server", i), Interfaces: []netlab.Iface{iface("wan", fmt.Sprint("203.0.113.", i+1))}})
	}
	world, err := netlab.Start(t.Context(), topology)
	check(t, err)
	defer func() { check(t, world.Close()) }()
	named := func(name string) host {
		h := world.Host(name)
		return host{h.Addr(), func(ctx context.Context, port uint16) (net.PacketConn, error) {
			return h.ListenPacket(ctx, "udp4", fmt.Sprint(":", port))
		}}
	}
	var servers []host
	for i := range gateways + replicas {
		servers = append(servers, named(fmt.Sprint("server", i)))
	}
	measure(t, servers, slices.Repeat([]host{named("pods")}, *leaves)).report(t, "make bench-fleet-real")
}
