package main

import (
	"fmt"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// broken is a fault of a host that breaks the flow from zurich to port 443 of kyoto, which doctor follows on gw-zurich.
func broken(name, host, stage, check, inject, undo string) fault {
	return fault{name: name, host: host, gateway: "gw-zurich", args: toHTTPS, flow: true, stage: stage, check: check, inject: inject, undo: undo}
}

func (f fault) byHand() fault { f.manual = true; return f }

func (f fault) fromZurich() fault { f.args = "--from 10.0.1.9 " + f.args; return f }

// chain returns the commands that add and delete a table with one base chain.
func chain(family, hook, rules string) (inject, undo string) {
	return fmt.Sprintf("nft 'table %s office { chain c { type filter hook %s priority 0; %s; }; }'", family, hook, rules), "nft delete table " + family + " office"
}

// inChain is broken for the rules of one nftables chain.
func inChain(name, host, stage, check, family, hook, rules string) fault {
	inject, undo := chain(family, hook, rules)
	return broken(name, host, stage, check, inject, undo)
}

// setACL is the command that signs an ACL on an issuer.
func setACL(lines string) string { return "printf '" + lines + "' >acl; meshd policy set --yes acl" }

// setting is a fault that doctor finds on gw-kyoto after a line was added to its configuration, and a command has run.
func setting(name, check, key, value, then, afterUndo string) fault {
	return fault{
		name: name, gateway: far, check: check,
		inject: fmt.Sprintf("echo '%s: %s' >>meshd.yaml; %s", key, value, then), undo: fmt.Sprintf("sed -i /^%s:/d meshd.yaml; %s", key, afterUndo),
	}
}

const (
	near, far = "gw-zurich", "gw-kyoto"
	allowAll  = `allow from any to any\n`
)

// ofFlows are the faults that a model of the firewall does not find: doctor must observe them.
var ofFlows = []fault{
	broken("flow: a multi-WAN router marks packets for one uplink", near, "forwarding", "policy-routing",
		"ip route add default dev wan0 table 7; ip rule add priority 100 fwmark 5 lookup 7; iptables -t mangle -A PREROUTING -i lan0 -j MARK --set-mark 5",
		resetRules+"; ip route flush table 7; iptables -t mangle -F"),
	broken("flow: an old IPsec policy", near, "forwarding", "ipsec-policy",
		"ip xfrm policy add src 10.0.1.0/24 dst 10.0.2.0/24 dir out tmpl src 203.0.113.1 dst 203.0.113.2 proto esp mode tunnel", "ip xfrm policy flush").byHand(),
	inChain("flow: a kill switch in postrouting", near, "forwarding", "firewall-rule", "inet", "postrouting", `oifname != { "lo", "lan0", "wan0" } drop`),
	inChain("flow: a set of bogons", near, "forwarding", "firewall-rule", "inet", "forward", `iifname "lan0" ip daddr { 10.0.0.0/8, 192.168.0.0/16 } drop`),
	broken("flow: a port forwarding without an interface at the near gateway", near, "forwarding", "destination-nat",
		"iptables -t nat -A PREROUTING -p tcp --dport 443 -j DNAT --to 10.0.1.77", "iptables -t nat -F"),
	broken("flow: a multiport rule", near, "forwarding", "firewall-rule", "iptables -A FORWARD -p tcp -m multiport --dports 80,443 -j DROP", resetIptables),
	broken("flow: a rule for one source host", near, "forwarding", "firewall-rule", "iptables -A FORWARD -s 10.0.1.9 -j DROP", resetIptables).fromZurich(),
	broken("flow: a tc filter on the LAN interface", near, "forwarding", "traffic-control",
		"ip link add sink type bridge; tc qdisc add dev lan0 ingress; tc filter add dev lan0 ingress u32 match ip dport 443 0xffff action mirred egress redirect dev sink",
		"tc qdisc del dev lan0 ingress; ip link del sink").byHand(),
	{
		name: "flow: a VLAN that is not granted", gateway: near, args: "--from 10.0.11.9 " + toHTTPS, stage: "forwarding", check: "unannounced-source", manual: true,
		inject: "ip address add 10.0.11.1/24 dev lan0", undo: "meshd grants add gw-zurich 10.0.11.0/24",
	},
	inChain("flow: a rule in the ingress hook", near, "forwarding", "firewall-rule", "netdev", "ingress device lan0", "tcp dport 443 drop"),
	broken("flow: strict rp_filter and a stale route to the source", near, "forwarding", "rp-filter",
		"sysctl -w net.ipv4.conf.lan0.rp_filter=1; ip route add 10.0.1.9 via 192.0.2.254 dev wan0 onlink",
		"sysctl -w net.ipv4.conf.lan0.rp_filter=0; ip route flush 10.0.1.9").fromZurich(),

	broken("flow: a mistyped site in the ACL", near, "acl", "acl-denied", setACL(`allow from site:zurih to any\ndeny from any to any\n`), setACL(allowAll)).byHand(),
	broken("flow: the far site announces nothing", far, "route", "no-route", "echo 'announce: []' >>meshd.yaml; meshd reload", "sed -i /^announce/d meshd.yaml; meshd reload").byHand(),
	{name: "flow: the uplink loses 30 %", gateway: near, args: toHTTPS, stage: "path", check: "packet-loss", uplink: netlab.Link{Loss: 0.16}, manual: true},

	broken("flow: an anti-spoofing rule in raw prerouting", far, "far-gateway", "firewall-rule",
		"iptables -t raw -A PREROUTING -i pm0 -s 10.0.0.0/8 -j DROP", "iptables -t raw -F"),
	broken("flow: a port forwarding without an interface at the far gateway", far, "far-gateway", "destination-nat",
		"iptables -t nat -A PREROUTING -p tcp --dport 443 -j DNAT --to 10.0.2.77", "iptables -t nat -F"),
	broken("flow: a stale static ARP entry", far, "far-gateway", "neighbour", "ip neighbour replace 10.0.2.9 lladdr 02:00:00:00:00:99 dev lan0", ""),
	broken("flow: the far LAN is renumbered", far, "far-gateway", "lan",
		"ip address del 10.0.2.1/24 dev lan0; ip address add 10.0.22.1/24 dev lan0", "ip address del 10.0.22.1/24 dev lan0; ip address add 10.0.2.1/24 dev lan0").byHand(),
	broken("flow: a routing rule discards the replies", far, "far-gateway", "routing", "ip rule add priority 100 ipproto tcp sport 443 blackhole", resetRules).byHand(),
	inChain("flow: a rule drops large segments", far, "far-gateway", "firewall-rule", "inet", "forward", "tcp dport 443 meta length > 1000 drop"),

	broken("flow: the far host has a wrong netmask", "kyoto", "far-lan", "return-route", "ip address add 10.0.2.9/16 dev eth0", "ip address del 10.0.2.9/16 dev eth0; "+resetHost),
	broken("flow: the far host rejects as prohibited", "kyoto", "far-lan", "host-firewall",
		"iptables -A INPUT -p tcp -j REJECT --reject-with icmp-host-prohibited", resetIptables).byHand(),
	broken("flow: the far host has a plain REJECT", "kyoto", "far-lan", "host-firewall", "iptables -A INPUT -p tcp -j REJECT", resetIptables).byHand(),
	// Doctor cannot tell this fault from a missing route of the host, and names both.
	inChain("flow: a cloud's source/destination check", "kyoto", "far-lan", "return-route", "netdev", "ingress device eth0", "ip saddr != 10.0.2.0/24 drop").byHand(),

	broken("flow: notrack with an ACL", near, "return", "untracked",
		setACL(`allow from site:zurich to any\nallow from any to any icmp\ndeny from any to any\n`)+"; iptables -t raw -A PREROUTING -j NOTRACK",
		"iptables -t raw -F; "+setACL(allowAll)).byHand(),
	broken("flow: the near host has another default router", "zurich", "near-lan", "return-route",
		"ip route replace default via 10.0.1.254", "ip route flush via 10.0.1.1; ip route replace default via 10.0.1.1").fromZurich(),

	inputFirewall(),
	setting("the configuration was edited and not reloaded", "reload-pending", "acl", "[deny from any to any tcp 23]", "true", "meshd reload"),
	setting("a restart is pending after a reload", "restart-pending", "copyDSCP", "true", "meshd reload", "systemctl restart meshd"),
}

func inputFirewall() fault {
	f := setting("an input firewall closes the port of relayTLS", "port-filtered", "relayTLS", "8443", "systemctl restart meshd", "systemctl restart meshd")
	inject, undo := chain("inet", "input", `policy drop; ct state established accept; iifname != "wan0" accept; udp dport 17946 accept; meta l4proto { icmp, ipv6-icmp } accept`)
	f.inject, f.undo = f.inject+"; "+inject, undo+"; "+f.undo
	return f
}
