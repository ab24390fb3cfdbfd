package main

import (
	"context"
	"errors"

	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

const drawing = `zurich is the head office and the exit node of both branches. dc1 and dc2 are the controllers of corp.example.

  dc1    10.0.1.5 ─┬─ gw-a ─┐       ┌─ gw-lima ── 10.0.2.5  dc2
  silent 10.0.1.7 ─┤  VRRP  ├─ isp ─┤
  closed 10.0.1.8 ─┴─ gw-b ─┘   │   └─ gw-lagos ─ 10.0.3.5  pc
  site zurich                  www     with systemd-networkd and firewalld
`

// The gateways.
const (
	preferred = "gw-a"
	standby   = "gw-b"
	lima      = "gw-lima"
	lagos     = "gw-lagos"
)

const (
	headOfficeLAN = "10.0.1.0/24"
	dc1Address    = "10.0.1.5"
	dc2Address    = "10.0.2.5"
	silentAddress = "10.0.1.7" // drops all packets
	closedAddress = "10.0.1.8" // has no open port
	unusedAddress = "10.0.1.9" // does not even answer ARP requests
	wwwIPv4       = "198.51.100.80"
	wwwIPv6       = "2001:db8:80::80"
	exitIPv4      = "203.0.113.2"
	exitIPv6      = "2001:db8:a::2"
)

// routerFirewall is the nftables.conf of the gateways without firewalld. Like Debian's file, it begins with a flush.
const routerFirewall = `flush ruleset
table inet router {
	chain forward { type filter hook forward priority filter; iifname wan0 ct state new drop; }
	chain postrouting { type nat hook postrouting priority srcnat; iifname lan0 oifname wan0 masquerade; }
}
`

const silentFirewall = `table ip filter {
	counter dropped {}
	chain input { type filter hook input priority filter; ip daddr ` + silentAddress + ` counter name dropped drop; }
}
`

func topology() (t netlab.Topology) {
	isp := meshlab.AddHost(&t, "isp",
		"zurich-wan zurich 203.0.113.1/28 2001:db8:a::1/64",
		"lima-wan lima 203.0.113.17/28",
		"lagos-wan lagos 203.0.113.33/28 2001:db8:c::1/64",
		"internet eth0 198.51.100.1/24 2001:db8:80::1/64")
	isp.Forward = true
	isp.Firewall = leakCounter
	router := func(name, wan, lan string) {
		host := meshlab.AddHost(&t, name, wan, lan)
		host.Forward = true
		host.Firewall = routerFirewall
		for _, address := range host.Interfaces[0].Addrs {
			host.Gateways = append(host.Gateways, address.Masked().Addr().Next())
		}
	}
	router(preferred, "zurich-wan wan0 "+exitIPv4+"/28 "+exitIPv6+"/64", "zurich lan0 10.0.1.2/24")
	router(standby, "zurich-wan wan0 203.0.113.3/28 2001:db8:a::3/64", "zurich lan0 10.0.1.3/24")
	router(lima, "lima-wan wan0 203.0.113.18/28", "lima lan0 10.0.2.1/24")
	// systemd-networkd adds the default routes of this gateway.
	meshlab.AddHost(&t, lagos, "lagos-wan wan0 203.0.113.34/28 2001:db8:c::2/64", "lagos lan0 10.0.3.1/24 2001:db8:3::1/64").Forward = true
	meshlab.AddHost(&t, "www", "internet eth0 "+wwwIPv4+"/24 "+wwwIPv6+"/64")
	meshlab.AddHost(&t, "dc1", "zurich eth0 "+dc1Address+"/24")
	meshlab.AddHost(&t, "silent", "zurich eth0 "+silentAddress+"/24").Firewall = silentFirewall
	meshlab.AddHost(&t, "closed", "zurich eth0 "+closedAddress+"/24")
	meshlab.AddHost(&t, "dc2", "lima eth0 "+dc2Address+"/24")
	meshlab.AddHost(&t, "pc", "lagos eth0 10.0.3.5/24 2001:db8:3::5/64")
	return t
}

// setResolvers gives the hosts their gateway as their DNS server, and the gateways the public resolver.
func (o *office) setResolvers(ctx context.Context) (err error) {
	for _, host := range o.World().Topology().Hosts {
		server := wwwIPv4
		if len(host.Interfaces) == 1 {
			server = host.Gateways[0].String()
		}
		err = errors.Join(err, o.SetResolvConf(ctx, host.Name, "nameserver "+server+"\n"))
	}
	return err
}

// setUplinks cuts or restores the uplinks of gateways.
func (o *office) setUplinks(ctx context.Context, link netlab.Link, gateways ...string) (err error) {
	for _, gateway := range gateways {
		err = errors.Join(err, o.World().Host(gateway).SetLink(ctx, "wan0", link, link))
	}
	return err
}
