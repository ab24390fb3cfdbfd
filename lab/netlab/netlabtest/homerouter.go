//go:build linux

package netlabtest

import (
	"context"
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// HomeTopology is a LAN behind the router of a provider's customer, and somebody in the internet:
//
//	gw 192.168.1.2 ── lan ── 192.168.1.1 home 25.0.0.1 ── internet ── 25.0.0.2 far
//
// miniupnpd forwards no ports where the outer address is private or for documentation, so this internet has others. It leads
// nowhere, as all networks of a world; far has a default route to nobody.
func HomeTopology() netlab.Topology {
	addrs := func(text string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(text)} }
	return netlab.Topology{
		Nets: []netlab.Net{{Name: "internet", Prefixes: addrs("25.0.0.0/24")}, {Name: "lan", Prefixes: addrs("192.168.1.0/24")}},
		Hosts: []netlab.HostSpec{
			{
				Name: "home", Forward: true, Firewall: homeFirewall, Interfaces: []netlab.Iface{
					{Net: "internet", Name: "wan", Addrs: addrs("25.0.0.1/24")}, {Net: "lan", Name: "lan", Addrs: addrs("192.168.1.1/24")},
				},
			},
			{Name: "gw", Interfaces: []netlab.Iface{{Net: "lan", Name: "eth0", Addrs: addrs("192.168.1.2/24")}}, Gateways: []netip.Addr{netip.MustParseAddr("192.168.1.1")}},
			{Name: "far", Interfaces: []netlab.Iface{{Net: "internet", Name: "eth0", Addrs: addrs("25.0.0.2/24")}}, Gateways: []netip.Addr{netip.MustParseAddr("25.0.0.254")}},
		},
	}
}

// homeFirewall is a NAT with the chains that miniupnpd fills, under the names that it takes without configuration.
const homeFirewall = `table inet filter {
	chain miniupnpd { }
	chain prerouting_miniupnpd { }
	chain postrouting_miniupnpd { }
	chain forward {
		type filter hook forward priority 0; policy drop;
		iifname "lan" accept
		ct state established,related accept
		jump miniupnpd
	}
	chain prerouting { type nat hook prerouting priority -100; jump prerouting_miniupnpd; }
	chain postrouting {
		type nat hook postrouting priority 100;
		jump postrouting_miniupnpd
		oifname "wan" masquerade
	}
}
`

// StartPortForwarding starts miniupnpd on the router of HomeTopology, with these lines of configuration besides, and returns
// when it is ready.
func StartPortForwarding(t testing.TB, home *netlab.Host, lines ...string) *netlab.Process {
	t.Helper()
	conf := strings.Join(append([]string{"ext_ifname=wan", "listening_ip=lan", "secure_mode=yes", "lease_file=", "allow 1024-65535 192.168.1.0/24 1024-65535"}, lines...), "\n") + "\n"
	if err := home.WriteFile("miniupnpd.conf", []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	// In the foreground.
	p, err := home.Start(context.WithoutCancel(t.Context()), "miniupnpd", "-d", "-f", "miniupnpd.conf", "-P", "miniupnpd.pid")
	if err != nil {
		t.Fatal(err)
	}
	ctx := testwait.Context(t)
	if err := p.WaitLog(ctx, "istening"); err != nil {
		t.Fatal(err)
	}
	return p
}
