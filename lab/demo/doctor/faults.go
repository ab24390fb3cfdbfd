package main

import (
	"slices"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// fault is one thing to break. Sites zurich, kyoto and lagos have 10.0.1.0/24, 10.0.2.0/24 and 10.0.3.0/24, with the
// gateway at .1 and a host at .9. Nothing here changes a setting that is not the network namespace's own: a full
// conntrack table and wrong clocks are left to the tests of packages router and overlay.
type fault struct {
	name         string
	host         string      // where it is injected; empty means gateway
	inject, undo string      // undo removes what the fix leaves
	uplink       netlab.Link // of gateway, meanwhile

	gateway, args string // where doctor runs
	check         string // that must name it
	note          bool

	stage  string // with --to: the only one that may fail
	flow   bool   // the fault breaks TCP from zurich to port 443 of kyoto, and doctor's commands must restore that flow
	manual bool   // the fix takes a decision, so doctor has no command, and undo stands for the operator
}

var singleIssuer = fault{name: "a single issuer", gateway: "gw-zurich", check: "single-issuer", note: true}

// firewall is a fault of one nftables chain on gw-kyoto.
func firewall(name, hook, rules, check string) fault {
	return fault{
		name: name, gateway: "gw-kyoto", check: check, undo: "nft delete table inet office",
		inject: "nft 'table inet office { chain " + hook + " { type filter hook " + hook + " priority 0; " + rules + "; }; }'",
	}
}

// stopped is a fault that keeps gw-kyoto from starting.
func stopped(name, inject, check string) fault {
	return fault{name: name, gateway: "gw-kyoto", check: check, inject: "systemctl stop meshd; " + inject, undo: "systemctl start meshd"}
}

const (
	resetIptables = "iptables -P FORWARD ACCEPT; iptables -F; iptables -X"
	resetRules    = "ip rule del priority 100; ip rule del priority 99 || true"
	resetHost     = "ip route flush via 10.0.2.1; ip route replace default via 10.0.2.1"
	toKyoto       = "--to 10.0.2.9"
	toHTTPS       = toKyoto + " --port 443"
)

var faults = slices.Concat(ofGateways, ofFlows)

var ofGateways = []fault{
	singleIssuer,

	firewall("nftables drops forwarded packets by default", "forward", "policy drop", "foreign-firewall"),
	firewall("an nftables rule drops what comes from the mesh", "forward", `iifname "pm0" drop`, "foreign-firewall"),
	firewall("an nftables rule rejects what goes to the mesh", "forward", `ct state established accept; oifname "pm0" reject`, "foreign-firewall"),
	firewall("nftables drops the UDP port", "input", "udp dport 17946 drop", "udp-port-filtered"),
	{
		name: "iptables drops the UDP port, and the second source port is in use", gateway: "gw-kyoto", check: "udp-port-filtered", undo: "iptables -F INPUT",
		inject: `iptables -A INPUT -p udp --dport 17946 -j DROP
			until [ "$(meshd status --json | grep -A2 '"second-port"' | grep -c inUse)" = 2 ]; do sleep 1; done`,
	},
	firewall("nftables lets only DNS and TCP out", "output", `policy drop; oifname { "lo", "lan0", "pm0" } accept; udp dport 53 accept; meta l4proto tcp accept`, "udp-port-filtered"),
	{
		name: "iptables drops forwarded packets by default", gateway: "gw-zurich", check: "foreign-firewall",
		inject: "iptables -P FORWARD DROP", undo: resetIptables,
	},
	{
		name: "Docker's iptables rules", gateway: "gw-kyoto", check: "foreign-firewall",
		inject: "iptables -N DOCKER-USER; iptables -A DOCKER-USER -j RETURN; iptables -A FORWARD -j DOCKER-USER; iptables -P FORWARD DROP",
		undo:   resetIptables,
	},
	{
		name: "iptables drops all incoming UDP", gateway: "gw-lagos", check: "udp-port-filtered",
		inject: "iptables -A INPUT -p tcp --dport 22 -j ACCEPT; iptables -A INPUT -p udp -j DROP", undo: "iptables -F INPUT",
	},
	{
		name: "the far gateway's firewall", host: "gw-kyoto", gateway: "gw-zurich", args: toHTTPS, check: "firewall-rule", stage: "far-gateway", flow: true,
		inject: "iptables -A FORWARD -j DROP", undo: "iptables -F FORWARD",
	},
	{
		name: "an SNAT rule rewrites what goes to the mesh", gateway: "gw-kyoto", check: "source-nat",
		inject: "iptables -t nat -A POSTROUTING -s 10.0.2.0/24 -o pm0 -j SNAT --to 192.0.2.1", undo: "iptables -t nat -F POSTROUTING",
	},

	{name: "forwarding is off", gateway: "gw-lagos", check: "forwarding", inject: "sysctl -w net.ipv4.ip_forward=0", undo: "sysctl -w net.ipv4.ip_forward=1"},
	{name: "forwarding is off on the LAN interface", gateway: "gw-lagos", check: "forwarding", inject: "sysctl -w net.ipv4.conf.lan0.forwarding=0"},
	{
		name: "strict rp_filter with two interfaces in one LAN", gateway: "gw-kyoto", check: "rp-filter",
		inject: "ip link add lan1 link lan0 up type macvlan; ip route add 10.0.2.0/25 dev lan1; sysctl -w net.ipv4.conf.all.rp_filter=1",
		undo:   "ip link del lan1; sysctl -w net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.lan0.rp_filter=0",
	},
	{name: "IPv6 is off", gateway: "gw-kyoto", check: "ipv6", note: true, inject: "sysctl -w net.ipv6.conf.all.disable_ipv6=1"},
	{name: "the LAN interface is down", gateway: "gw-kyoto", check: "lan", inject: "ip link set lan0 down"},
	{name: "the uplink is down", gateway: "gw-kyoto", check: "uplink-down", inject: "ip link set wan0 down"},
	{
		name: "the uplink has lost its lease", gateway: "gw-kyoto", check: "uplink-down", manual: true,
		inject: "ip -4 address save dev wan0 >lease; ip -4 route save default >routes; ip -4 address flush dev wan0",
		undo:   "ip address restore <lease; ip route restore <routes",
	},

	{
		name: "a VPN client's policy routing", gateway: "gw-kyoto", check: "policy-routing",
		inject: "ip route add default dev wan0 table 7; ip rule add priority 100 iif lan0 lookup 7", undo: resetRules + "; ip route flush table 7",
	},
	{name: "a routing rule prohibits a site", gateway: "gw-zurich", check: "policy-routing", inject: "ip rule add priority 100 to 10.0.3.0/24 prohibit", undo: resetRules},
	{name: "a static route for another site's prefix", gateway: "gw-zurich", check: "route-collision", inject: "ip route add 10.0.2.0/24 via 203.0.113.254"},
	{name: "a blackhole route for another site's prefix", gateway: "gw-kyoto", check: "route-collision", inject: "ip route add blackhole 10.0.3.0/24"},
	{name: "a static route for a part of another site", gateway: "gw-lagos", check: "route-override", note: true, inject: "ip route add 10.0.1.0/28 dev wan0"},
	{name: "a host route past the mesh", gateway: "gw-zurich", args: toKyoto, check: "route-collision", inject: "ip route add 10.0.2.9 via 203.0.113.254"},
	{
		name: "the far gateway has no route back", host: "gw-kyoto", gateway: "gw-zurich", args: toKyoto, check: "far-gateway",
		inject: "ip route add 10.0.1.0/24 via 203.0.113.254",
	},
	{
		name: "a LAN host has another default router", host: "kyoto", gateway: "gw-kyoto", check: "return-route",
		inject: "ip route replace default via 10.0.2.254", undo: resetHost,
	},
	{name: "a far host has no default route", host: "kyoto", gateway: "gw-zurich", args: toKyoto, check: "return-route", inject: "ip route del default", undo: resetHost},
	{
		name: "jumbo MTU over a path that drops large packets", gateway: "gw-zurich", check: "mtu", uplink: netlab.Link{MTU: 1400},
		inject: "echo 'mtu: 9000' >>meshd.yaml; systemctl restart meshd", undo: "sed -i /^mtu/d meshd.yaml; systemctl restart meshd",
	},

	stopped("meshd is stopped", "", "not-running"),
	stopped("a key is readable by others", "chmod 644 /var/lib/meshd/identity.key", "key-exposed"),
	{
		name: "the cache of records is damaged", gateway: "gw-kyoto", check: "state-damaged", manual: true,
		inject: "systemctl stop meshd; echo damaged >>/var/lib/meshd/records; systemctl start meshd", undo: "systemctl restart meshd",
	},
	stopped("another interface is called pm0", "ip link add pm0 type bridge", "interface-exists"),
	{name: "meshd hangs", gateway: "gw-kyoto", check: "not-responding", inject: `kill -STOP "$(cat pid)"`, undo: `kill -CONT "$(cat pid)"`},
	{name: "a peer has crashed", host: "gw-kyoto", gateway: "gw-lagos", args: toKyoto, check: "peer-down", inject: `kill -KILL "$(cat pid)"`, undo: "systemctl start meshd"},
	{
		name: "the disk is full", gateway: "gw-zurich", check: "disk",
		inject: "mkdir /var/lib/meshd/junk; cat /dev/zero >/var/lib/meshd/junk/zeros || true", undo: "rm -r /var/lib/meshd/junk",
	},
	{name: "a forgotten impairment", gateway: "gw-zurich", check: "impair", inject: "meshd impair set --to kyoto --loss 100%", undo: "meshd impair clear"},
	{
		name: "a configured prefix is not granted", gateway: "gw-lagos", check: "prefix-not-granted",
		inject: "ip address add 10.0.13.1/24 dev lan0; echo 'announce: [10.0.3.0/24, 10.0.13.0/24]' >>meshd.yaml; systemctl restart meshd",
	},
}
