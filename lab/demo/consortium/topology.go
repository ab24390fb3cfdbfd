package main

import (
	"fmt"

	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// The machines that run meshd. A gateway has the name of its machine.
const (
	ethMain    = "gw-eth-main"
	instMain   = "gw-inst-main"
	uniMain    = "gw-uni-main"
	uniLab     = "gw-uni-lab"
	uniStandby = "gw-uni-lab-2"
	uniOld     = "gw-uni-old"
	laptop     = "laptop"
	nextLaptop = "laptop2"
)

// lans has the first three bytes of the LAN of each site. The site's host has the name of the site, and the address 5.
var lans = map[string]string{"eth-main": "10.10.1", "uni-main": "10.20.1", "uni-lab": "10.20.2", "uni-old": "10.20.3", "inst-main": "10.30.1"}

// leakCounter is the rule set of the provider, which is the default router of all gateways.
const leakCounter = `table ip filter {
	counter leaks {}
	chain prerouting { type filter hook prerouting priority filter; ip daddr 10.0.0.0/8 counter name leaks drop; }
}
`

func topology() (t netlab.Topology) {
	isp := meshlab.AddHost(&t, "isp", "wan eth0 203.0.113.1/24")
	isp.Gateways = nil
	isp.Firewall = leakCounter
	provider := isp.Addr(false)
	uplink := func() string { return fmt.Sprintf("wan wan0 203.0.113.%d/24", 1+len(t.Hosts)) }
	router := func(name, site string, address int) {
		host := meshlab.AddHost(&t, name, uplink(), fmt.Sprintf("%s-lan lan0 %s.%d/24", site, lans[site], address))
		host.Forward = true
		host.Gateways = append(host.Gateways, provider)
	}
	for _, site := range []string{"eth-main", "uni-main", "uni-lab", "uni-old", "inst-main"} {
		router("gw-"+site, site, 1)
		meshlab.AddHost(&t, site, fmt.Sprintf("%s-lan eth0 %s.5/24", site, lans[site]))
	}
	router(uniStandby, "uni-lab", 2)
	meshlab.AddHost(&t, laptop, uplink())
	meshlab.AddHost(&t, nextLaptop, uplink())
	return t
}
