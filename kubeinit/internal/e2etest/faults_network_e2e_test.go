//go:build e2ekube

package e2etest

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// portFaults are ports that are closed, by firewalls of hosts and of gateways, or taken.
func portFaults() []injection {
	return []injection{
		injection{name: "API port blocked on a host", how: "nftables drops TCP port 6443 on master02", want: []expected{{
			id: "port-filtered", hosts: "master02", text: "TCP port 6443 is filtered from all other hosts to master02: connections get no answer, so a firewall drops them",
			fix: "on master02: nft insert rule inet fault c ip saddr { 192.168.10.101, 192.168.10.103, 192.168.20.101, 192.168.20.102, 192.168.30.101 } tcp dport 6443 accept",
		}}}.nft("master02", "input", "tcp dport 6443 drop"),
		injection{name: "etcd port refused on a host", how: "nftables rejects TCP port 2380 on master03 with a reset", want: []expected{{
			id: "port-refused", hosts: "master03", text: "TCP port 2380 is refused from site site10 to master03 although the port is listening, so a firewall rejects it",
			fix: "on master03: nft insert rule inet fault c ip saddr { 192.168.10.101, 192.168.10.102 } tcp dport 2380 accept",
		}}}.nft("master03", "input", "tcp dport 2380 reject with tcp reset"),
		injection{name: "kubelet port blocked at a gateway", how: "gateway gw20 drops TCP port 10250 that it forwards", want: []expected{{
			id: "port-filtered", hosts: "master01 master02 master03 node01 node02", text: "TCP port 10250 is filtered from site site10 to site site20",
			fix: "to node01 and node02 in the forward chain of gw10 and gw20",
		}}}.nft("gw20", "forward", "tcp dport 10250 drop"),
		injection{name: "kubelet port forbidden by a router", how: "gateway gw30 rejects TCP port 10250 with an ICMP error", want: []expected{{
			id: "port-unreachable", hosts: "node03", text: "TCP port 10250 is unreachable from site site10 to node03: a router or a firewall on the path reports this",
			fix: "allow TCP port 10250 from 192.168.10.101, 192.168.10.102, 192.168.10.103 to node03 in the forward chain of gw10 and gw30",
		}}}.nft("gw30", "forward", "tcp dport 10250 reject with icmpx type admin-prohibited"),
		injection{name: "datagrams blocked on a host", how: "nftables drops UDP port 7443 on node03", want: []expected{{
			id: "probe-filtered", severity: preflight.SeverityWarning, hosts: "node03", text: "no datagram to UDP port 7443 arrives from all other sites to node03",
			fix: "on node03: nft insert rule",
		}}}.nft("node03", "input", "udp dport 7443 drop"),
		injection{name: "kubelet port in use", how: "socat listens on port 10250 of node01", want: []expected{{
			id: "port-in-use", hosts: "node01", text: "node01 has port 10250, which the kubelet needs, in use by socat", fix: "on node01: ss -Htlnp sport = :10250",
		}}}.program("node01", "socat", "TCP-LISTEN:10250,fork,reuseaddr", "SYSTEM:true"),
	}
}

// program injects a program that runs on a machine, and has begun to listen.
func (i injection) program(host string, args ...string) injection {
	var p *netlab.Process
	return i.by(func(c *cluster) {
		c.t.Helper()
		var err error
		if p, err = c.world.Host(host).Start(context.WithoutCancel(c.t.Context()), args...); err != nil {
			c.t.Fatal(err)
		}
		c.on(host, "until ss -Htln | grep -q :10250; do sleep 0.1; done")
	}, func(c *cluster) {
		c.t.Helper()
		c.on(host, "kill $(ss -Htlnp sport = :10250 | sed 's/.*pid=\\([0-9]*\\).*/\\1/')")
		<-p.Done()
	})
}

// pathFaults are faults of the paths between hosts.
func pathFaults() []injection {
	cutOff := func(from, to string) string { return fmt.Sprintf("ip saddr %s ip daddr %s drop", from, to) }
	const n1, n2, n3, all10 = "192.168.20.101", "192.168.20.102", "192.168.30.101", "192.168.10.101-192.168.10.103"
	lossy := func(from, to string) string {
		return fmt.Sprintf("ip saddr %s ip daddr %s numgen random mod 100 < 30 drop", from, to)
	}
	return []injection{
		injection{name: "path cut between two hosts", how: "gateway gw20 drops what node01 and node03 send to each other", want: []expected{{
			id: "path-missing", hosts: "node01 node03", text: "no connectivity between", fix: "ip route get",
		}}}.nft("gw20", "forward", cutOff(n1, n3)+"; "+cutOff(n3, n1)),
		injection{name: "path cut one way", how: "gateway gw30 drops what node01 sends to node03", want: []expected{{
			id: "loss-one-way", hosts: "node01 node03", text: "all packets are lost in one direction only, from node01 to node03", fix: "on node01: mtr -n -u -c 200 192.168.30.101",
		}}}.nft("gw30", "forward", cutOff(n1, n3)),
		injection{name: "loss one way on the line of a site", how: "a quarter of what leaves gw30 towards the other sites is lost", want: []expected{{
			id: "loss-one-way", hosts: "node03", text: "% of the packets are lost in one direction only, from node03 to all other sites",
			fix: "on node03: mtr -n -u -c 200",
		}}}.link("gw30", netlab.Link{Loss: 0.25}, netlab.Link{}),
		injection{name: "loss both ways", how: "gateway gw20 drops 30 % of what passes between node02 and site 10", want: []expected{{
			id: "loss-both-ways", hosts: "node02", text: "% of the packets are lost in both directions, between node02 and site site10", fix: "mtr -n -u -c 200 192.168.20.102",
		}}}.nft("gw20", "forward", lossy(all10, n2)+"; "+lossy(n2, all10)),
		injection{name: "small MTU one way on a link", how: "longer packets than 1450 bytes that leave node02 vanish", want: []expected{{
			id: "mtu-one-way", hosts: "node01 node02", text: "packets longer than 1450 bytes are silently dropped from node02 to node01",
			fix: "on node02: ip route replace 192.168.20.101 via ROUTER mtu 1450",
		}}}.link("node02", netlab.Link{MTU: 1450}, netlab.Link{}),
		injection{name: "ICMP blocked at a gateway", how: "gateway gw10 drops its own ICMP errors", want: []expected{{
			id: "mtu-one-way", hosts: "master01 master02 master03 node01 node02 node03",
			text: "packets longer than 1420 bytes are silently dropped from site site10 to all other sites", fix: "let ICMP \"fragmentation needed\" pass",
		}}}.by(func(c *cluster) {
			c.on("gw10", "nft 'table inet fault { chain c { type filter hook output priority -10; icmp type destination-unreachable drop; }; }'")
			for _, h := range []string{"master01", "master02", "master03"} {
				c.on(h, "ip route flush cache") // they were told before
			}
		}, func(c *cluster) { c.on("gw10", "nft delete table inet fault") }),
		injection{name: "control planes far apart", how: "control planes in three sites, and 60 ms more each way on the line of gw30", replace: []string{
			"roles: [worker]", "roles: [control-plane]", "{name: node02, site: site20, nodeIP: 192.168.20.102, roles: [control-plane]}", "{name: node02, site: site20, nodeIP: 192.168.20.102, roles: [worker]}",
			"{name: master02, site: site10, nodeIP: 192.168.10.102, roles: [control-plane]}", "{name: master02, site: site10, nodeIP: 192.168.10.102, roles: [worker]}",
			"{name: master03, site: site10, nodeIP: 192.168.10.103, roles: [control-plane]}", "{name: master03, site: site10, nodeIP: 192.168.10.103, roles: [worker]}",
		}, want: []expected{{
			id: "etcd-rtt-high", hosts: "node03", text: "ms between node03 and all other sites, but etcd needs at most 100ms",
			fix: "give the role control-plane to hosts of one site",
		}}}.link("gw30", netlab.Link{Delay: 60 * time.Millisecond}, netlab.Link{Delay: 60 * time.Millisecond}),
		injection{name: "other way back", how: "node01 has a route to node02 through the gateway", want: []expected{{
			id: "route-asymmetric", severity: preflight.SeverityWarning, hosts: "node01 node02", text: "routing is asymmetric between node01 and node02: hops from node01 to node02: 1, back: 0",
			fix: "on node01: traceroute -n 192.168.20.102",
		}}}.script("node01", "echo 0 > /proc/sys/net/ipv4/conf/eth0/accept_redirects; echo 0 > /proc/sys/net/ipv4/conf/all/accept_redirects; ip route add 192.168.20.102 via 192.168.20.1", "ip route del 192.168.20.102"),
		injection{name: "NAT between sites", how: "gateway gw20 gives its own address to what leaves the site", want: []expected{{
			id: "source-rewritten", hosts: "master01 master02 master03 node01 node02 node03",
			text: "packets from site site20 to all other sites arrive with the source address 192.168.20.1 instead of 192.168.20.101: there is NAT on the path", fix: "on the router that has 192.168.20.1: exclude the prefixes of the other sites from masquerading",
		}}}.script("gw20", "nft 'table ip fault { chain c { type nat hook postrouting priority 80; ip saddr 192.168.20.0/24 ip daddr != 192.168.20.0/24 snat to 192.168.20.1; }; }'; conntrack -F", "nft delete table ip fault"),
	}
}

// firewalls are a firewall that admits only SSH, and the same firewall with the rules that check prints.
func firewalls() []injection {
	const ownRules = `nft '
table inet filter {
	chain input {
		type filter hook input priority filter; policy drop;
		iif lo accept
		ct state { established, related } accept
		tcp dport 22 accept
	}
	chain forward { type filter hook forward priority filter; policy drop; }
}'`
	closed := func(port int, from string) expected {
		return expected{id: "port-filtered", hosts: "master02", text: fmt.Sprintf("TCP port %d is filtered from %s to master02", port, from), fix: fmt.Sprintf("tcp dport %d accept", port)}
	}
	return []injection{
		injection{name: "firewall without the rules", how: "on master02 a table of nftables that drops what it does not know, but SSH and answers", want: []expected{
			closed(2379, "site site10"), closed(2380, "site site10"), closed(6443, "all other hosts"), closed(10250, "site site10"),
			{id: "probe-filtered", severity: preflight.SeverityWarning, hosts: "master01 master02", text: "from master01 to master02", fix: "ip saddr { 192.168.10.101 } udp dport 7443 accept"}, // the others answer what master02 asks first
			{
				id: "firewall-forward-drop", hosts: "master02", text: "chain forward of table inet filter drops or rejects by default",
				fix: "insert rule inet filter forward ip saddr 10.64.0.0/14 accept",
			},
		}}.script("master02", ownRules, "nft delete table inet filter"),
		injection{name: "firewall with the rules", how: "the same, and the rules that `check --firewall nft` prints"}.by(func(c *cluster) {
			c.t.Helper()
			c.writeInventory([]byte(faultInventory))
			c.on("master02", ownRules)
			if err := c.world.Host("master02").WriteFile(c.t.Context(), "/root/rules", []byte(c.rulesFor("master02")), 0o600); err != nil {
				c.t.Fatal(err)
			}
			c.on("master02", "nft -f /root/rules")
		}, func(c *cluster) { c.on("master02", "nft delete table inet filter; rm -f /root/rules") }),
	}
}

// rulesFor returns the firewall rules that check prints for a host.
func (c *cluster) rulesFor(name string) string {
	c.t.Helper()
	out := c.mustKubeinit("check", "--firewall", "nft")
	_, rules, found := strings.Cut(out, "# "+name+" (")
	if !found {
		c.t.Fatalf("no rules for %s in\n%s", name, out)
	}
	_, rules, _ = strings.Cut(rules, "\n")
	rules, _, _ = strings.Cut(rules, "\n\n")
	return rules + "\n"
}
