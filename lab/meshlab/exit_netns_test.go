//go:build integration

package meshlab_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// The addresses of host isp in newExitLab.
const (
	web4, web6  = "198.51.100.80", "2001:db8:80::80"
	closedByACL = "198.51.100.81"
	ispPrivate  = "10.99.0.1"
	ispOnLink   = "203.0.113.100"
)

// newExitLab starts zurich, which offers an exit without permission. Lima has a NAT of its own, so that a leak arrives:
//
//	nas .5 ─ 192.168.1.0/24 ─ zurich .1 ─ 203.0.113.0/24 ─ lima .2 ─ 192.168.2.0/24, fd02::/64, fd03::/64 ─ pc .5
//	                                  isp .100 ┘    └ laptop .50
func newExitLab(t *testing.T) *meshlab.Lab {
	t.Helper()
	topology := lanTopology(
		lanSite{host: "nas", lan: "192.168.1", gateways: []string{"zurich"}}, lanSite{host: "pc", lan: "192.168.2", gateways: []string{"lima"}})
	for name, addr := range map[string]string{"isp": ispOnLink, "laptop": "203.0.113.50"} {
		topology.Hosts = append(topology.Hosts, netlab.HostSpec{
			Name: name, Interfaces: []netlab.Iface{{Net: "wan", Name: "wan0", Addrs: []netip.Prefix{netip.MustParsePrefix(addr + "/24")}}},
		})
	}
	lab := newLab(t, topology)
	const defaults = "ip route add default via " + ispOnLink + "; ip route add ::/0 via 2001:db8::100; "
	for host, script := range map[string]string{
		"isp":    "ip address add 2001:db8::100/64 dev wan0 nodad; for a in " + strings.Join([]string{web4, web6, closedByACL, ispPrivate}, " ") + "; do ip address add $a dev lo; done",
		"zurich": "ip address add 2001:db8::1/64 dev wan0 nodad; " + defaults,
		"lima": "ip address add 2001:db8::2/64 dev wan0 nodad; " + defaults + `
			ip address add fd02::1/64 dev lan0 nodad; ip address add fd03::1/64 dev lan0 nodad
			cd /proc/sys/net; for f in ipv4/ip_forward ipv6/conf/all/forwarding ipv4/conf/wan0/rp_filter; do echo 1 >$f; done
			nft 'table inet own {
				chain out { type nat hook postrouting priority srcnat; oifname wan0 masquerade; }
				chain in { type nat hook prerouting priority dstnat; iifname wan0 tcp dport 80 dnat ip to 192.168.2.5; }
			}'`,
		"pc": "ip address add fd02::5/64 dev eth0 nodad; ip route add ::/0 via fd02::1",
	} {
		mustRun(t, lab, host, "sh", "-ec", script)
	}
	for _, host := range []string{"isp", "zurich", "nas", "pc"} {
		mustReflect(t, lab, host)
	}
	mustAnswerWithTheSource(t, lab.World().Host("isp"))
	mustEnrol(t, lab, "zurich", "zurich", "192.168.1.0/24", "offerExit: true\ndns: {upstream: "+web4+"}\nacl: [deny from any to "+closedByACL+"]")
	return lab
}

// mustAnswerWithTheSource runs a resolver at web4 for which each name has the address of the client.
func mustAnswerWithTheSource(t *testing.T, h *netlab.Host) {
	t.Helper()
	conn, err := h.ListenPacket(t.Context(), "udp", web4+":53")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	//nolint:errcheck // it ends with the socket, and a lost answer fails the query
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		m.RecursionAvailable = true
		m.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: w.RemoteAddr().(*net.UDPAddr).IP}}
		w.WriteMsg(m)
	}))
}

// resolvedAt returns the address from which a query of pc has reached that resolver, or else the error.
func resolvedAt(t *testing.T, lab *meshlab.Lab) string {
	conn, err := lab.World().Host("pc").Dial(t.Context(), "udp", "192.168.2.1:53")
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	m, _, err := (&dns.Client{Timeout: time.Minute}).ExchangeWithConn(new(dns.Msg).SetQuestion(rand.Text()+".example.org.", dns.TypeA), &dns.Conn{Conn: conn})
	switch {
	case err != nil:
		return err.Error()
	case len(m.Answer) == 0:
		return dns.RcodeToString[m.Rcode]
	}
	return dns.Field(m.Answer[0], 1)
}

func mustResolveAt(t *testing.T, lab *meshlab.Lab, want string) {
	t.Helper()
	testwait.Until(t, func() error {
		if got := resolvedAt(t, lab); got != want {
			return fmt.Errorf("a query of pc gives %s, want %s", got, want)
		}
		return nil
	})
}

func mustNotReach(t *testing.T, lab *meshlab.Lab, when, from string, addrs ...string) {
	t.Helper()
	for _, to := range addrs {
		if seen, _ := sourceSeen(t, lab, from, to); seen != "" {
			t.Errorf("%s, %s reaches %s as %s", when, from, to, seen)
		}
	}
}

func TestExitCarriesOnlyTheInternetAndFailsClosed(t *testing.T) {
	t.Parallel()
	config := "exitNode: zurich\ndns: {upstream: " + web4 + "}"
	lab, ctx := newExitLab(t), testwait.Context(t)
	mustBeSeenAs(t, lab, "pc", web4, "203.0.113.2")
	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24 fd02::/64", config)
	mustBeSeenAs(t, lab, "pc", "192.168.1.5", "192.168.2.5")
	mustNotReach(t, lab, "without permission", "pc", web4, web6)
	mustResolveAt(t, lab, "SERVFAIL")
	mustPrint(t, lab, "zurich", "meshd grants add gw-zurich --exit", meshd+" status")

	mustRun(t, lab, "zurich", meshd, "grants", "add", "gw-zurich", "--exit", "--state", lab.StateDir("zurich"))
	mustBeSeenAs(t, lab, "pc", web4, "203.0.113.1")
	mustBeSeenAs(t, lab, "pc", web6, "2001:db8::1")
	mustBeSeenAs(t, lab, "pc", "192.168.1.5", "192.168.2.5")
	mustResolveAt(t, lab, "203.0.113.1")
	mustBeSeenAs(t, lab, "lima", web4, "203.0.113.2")
	mustBeSeenAs(t, lab, "isp", "203.0.113.2", ispOnLink) // the forwarded port
	mustNotReach(t, lab, "with an exit", "pc", closedByACL, ispOnLink, "203.0.113.1", "2001:db8::1")
	mustRun(t, lab, "pc", "sh", "-ec", "ip address add fd03::5/64 dev eth0 nodad; ip route add "+web6+" via fd03::1 src fd03::5")
	mustNotReach(t, lab, "from a prefix that is not granted", "pc", web6)
	mustRun(t, lab, "pc", "sh", "-ec", "ip route del "+web6+"; ip address del fd03::5/64 dev eth0")
	mustRun(t, lab, "isp", "ip", "route", "add", "192.168.0.0/16", "via", "203.0.113.1", "src", web4)
	mustNotReach(t, lab, "from the internet", "isp", "192.168.2.5", "192.168.1.5")

	if err := lab.Process("lima").Signal(syscall.SIGUSR2); err != nil {
		t.Fatal(err)
	}
	if err := lab.Process("lima").Wait(); err != nil {
		t.Fatal(err)
	}
	mustNotReach(t, lab, "during a restart", "pc", web4, web6)
	run := func() {
		t.Helper()
		if err := lab.Run(ctx, "lima", "--config", mustWrite(t, lab, "lima", "meshd.yaml", config)); err != nil {
			t.Fatal(err)
		}
		mustBeSeenAs(t, lab, "pc", web4, "203.0.113.1")
	}
	run()
	if err := lab.Kill("lima"); err != nil {
		t.Fatal(err)
	}
	mustNotReach(t, lab, "after a kill", "pc", web4, web6)
	mustRun(t, lab, "lima", "sh", "-ec", "ip rule flush protocol 109; ip -6 rule flush protocol 109") // as systemd-networkd does
	mustRun(t, lab, "lima", "ip", "route", "flush", "protocol", "109")
	const inZurich = "192.168.1.77" // the provider answers if a packet leaks
	mustRun(t, lab, "isp", "ip", "address", "add", inZurich, "dev", "lo")
	mustNotReach(t, lab, "without the routes and routing rules", "pc", web4, web6, inZurich)
	run()
	mustRun(t, lab, "lima", "ip", "route", "add", inZurich, "via", ispOnLink)
	mustNotReach(t, lab, "with a route that DHCP may have installed", "pc", inZurich)
	if err := lab.Stop(ctx, "lima"); err != nil {
		t.Fatal(err)
	}
	config += "\nunencrypted: [" + inZurich + "/32]"
	run()
	mustBeSeenAs(t, lab, "pc", inZurich, "203.0.113.2")
	if err := lab.Stop(ctx, "zurich"); err != nil {
		t.Fatal(err)
	}
	mustNotReach(t, lab, "while the exit is down", "pc", web4, web6)
	mustResolveAt(t, lab, "SERVFAIL")
	if err := lab.Stop(ctx, "lima"); err != nil {
		t.Fatal(err)
	}
	mustNotReach(t, lab, "after a stop", "pc", web4, web6)
	mustRun(t, lab, "lima", "sh", "-ec", "ip rule flush protocol 109; ip -6 rule flush protocol 109")
	mustRun(t, lab, "lima", "nft", "delete", "table", "inet", "planetmesh-pm0/exit")
	mustRun(t, lab, "lima", meshd, "killswitch", "--state", lab.StateDir("lima"))
	mustNotReach(t, lab, "at boot", "pc", web4, web6)
	mustRun(t, lab, "lima", "nft", "flush", "ruleset")
	mustRun(t, lab, "lima", "nft", "table ip own { chain n { type nat hook postrouting priority 100; oifname wan0 masquerade; }; }")
	mustNotReach(t, lab, "after a flush at boot", "pc", web4, web6)
	mustRun(t, lab, "lima", meshd, "cleanup", "--state", lab.StateDir("lima"))
	mustRun(t, lab, "lima", meshd, "killswitch", "--state", lab.StateDir("lima"))
	mustBeSeenAs(t, lab, "pc", web4, "203.0.113.2")
}

func TestNothingOfTheKillSwitchStaysWithoutExitNode(t *testing.T) {
	t.Parallel()
	lab, ctx := newExitLab(t), testwait.Context(t)
	sh := func(script string) string { return mustRun(t, lab, "lima", "sh", "-ec", script) }
	mustBeGone := func(when string) {
		t.Helper()
		mustBeSeenAs(t, lab, "pc", web4, "203.0.113.2")
		testwait.Until(t, func() error {
			left := sh(`{ nft list tables; ip rule; ip -6 rule; ip route show table all; } | grep -aE 'pm0/exit|^109:|table 18869' || true`)
			if left != "" {
				return fmt.Errorf("%s, the host has:\n%s", when, left)
			}
			return nil
		})
	}
	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24", "exitNode: zurich")
	mustBeSeenAs(t, lab, "pc", "192.168.1.5", "192.168.2.5")
	sh("(echo flush ruleset; nft list ruleset) >saved.nft; grep -aq pm0/exit saved.nft")
	withoutExit := mustWrite(t, lab, "lima", "meshd.yaml", "")
	if err := errors.Join(lab.Stop(ctx, "lima"), lab.Run(ctx, "lima", "--config", withoutExit)); err != nil {
		t.Fatal(err)
	}
	mustBeGone("after a restart")
	sh("nft -f saved.nft")
	mustBeGone("after a reload of the saved ruleset")
	if err := lab.Stop(ctx, "lima"); err != nil {
		t.Fatal(err)
	}
	sh("nft -f saved.nft")
	mustRun(t, lab, "lima", meshd, "killswitch", "--state", lab.StateDir("lima"))
	mustBeGone("at a boot with the saved ruleset")

	mustRun(t, lab, "lima", meshd, "cleanup", "--state", lab.StateDir("lima"))
	sh("nft -f saved.nft")
	mustRun(t, lab, "isp", "ip", "address", "add", "192.168.1.77", "dev", "lo")
	mustBeSeenAs(t, lab, "pc", web4, "203.0.113.2")
	mustPrint(t, lab, "pc", " 0% packet loss", "ping -c1 -W1 192.168.1.77")
}

func TestExitFollowsTheRoutesAndPortForwardsOfBothHosts(t *testing.T) {
	t.Parallel()
	lab := newExitLab(t)
	sh := func(host, script string) {
		t.Helper()
		mustRun(t, lab, host, "sh", "-ec", script)
	}
	sh("zurich", `ip route del default; for half in 0.0.0.0/1 128.0.0.0/1; do ip route add $half via `+ispOnLink+`; done
		ip route del ::/0; ip route add ::/0 from 2001:db8::/64 via 2001:db8::100
		echo 1 >/proc/sys/net/ipv4/conf/wan0/forwarding`)
	sh("lima", "nft 'table inet rp { chain c { type filter hook prerouting priority 10; iifname pm0 fib saddr . mark . iif oif missing drop; }; }'")
	mustRun(t, lab, "zurich", meshd, "grants", "add", "gw-zurich", "--exit", "--state", lab.StateDir("zurich"))
	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24 fd02::/64",
		"exitNode: [nowhere, zurich]\nexitNetworks: [192.168.2.0/25]\ndns: {listen: auto}\nunencrypted: ["+closedByACL+"/32]")
	mustBeSeenAs(t, lab, "pc", web4, "203.0.113.1")
	mustBeSeenAs(t, lab, "pc", web6, "2001:db8::1")
	mustResolveAt(t, lab, "203.0.113.1")
	mustPrint(t, lab, "zurich", "used by lima", meshd+" status")
	mustPrint(t, lab, "lima", "forwards them to the internet", meshd+" doctor --port 80 --to "+web4)

	const verdict = " policy test 192.168.2.5 203.0.113.1 tcp "
	mustPrint(t, lab, "lima", "open only at forwarded ports", meshd+verdict+"80")
	sh("zurich", "nft 'table ip own { chain c { type nat hook prerouting priority dstnat; iifname wan0 tcp dport 80 dnat to 192.168.1.5; }; }'")
	mustBeSeenAs(t, lab, "pc", "203.0.113.1", "192.168.2.5")
	mustPrint(t, lab, "lima", "allowed", meshd+verdict+"80")
	sh("zurich", "nft flush chain ip own c; nft add rule ip own c iifname wan0 ip saddr "+web4+" tcp dport 80 dnat to 192.168.1.5")
	mustPrint(t, lab, "lima", "open only at forwarded ports", meshd+verdict+"80")
	mustNotReach(t, lab, "with a port that is forwarded for one source", "pc", "203.0.113.1")
	sh("zurich", `nft 'flush chain ip own c; table ip own { chain c { ip daddr 203.0.113.1 tcp dport 80 dnat to 192.168.1.5; }
		chain f { type filter hook forward priority 0; iifname wan0 ip saddr != `+web4+` tcp dport 80 drop; }; }'`)
	mustNotReach(t, lab, "with a port that the filter admits for one source", "pc", "203.0.113.1")

	sh("lima", "ip route add "+web4+" via "+ispOnLink+"; ip route add "+closedByACL+" via "+ispOnLink)
	mustBeSeenAs(t, lab, "pc", closedByACL, "203.0.113.2")
	mustBeSeenAs(t, lab, "pc", web4, "203.0.113.1")
	sh("pc", "ip address add 192.168.2.200/24 dev eth0; ip route add "+web4+" via 192.168.2.1 src 192.168.2.200")
	mustBeSeenAs(t, lab, "pc", web4, "203.0.113.2")

	sh("zurich", "ip route del 0.0.0.0/1; ip route del 128.0.0.0/1; ip route del ::/0 from 2001:db8::/64")
	mustPrint(t, lab, "lima", "no gateway of that site offers an exit", meshd+" health")
	sh("pc", "ip route del "+web4)
	sh("zurich", "ip rule add pref 40000 lookup 50; ip route add default table 50 via "+ispOnLink)
	mustBeSeenAs(t, lab, "pc", web4, "203.0.113.1")
}

// lima routes IPv6 without conntrack, as most routers do, so meshd's table is the first to track the older flows.
func TestOnlyConnectionsFromTheInternetKeepTheUplink(t *testing.T) {
	t.Parallel()
	const pc = "2001:db8:2::5"
	lab, ctx := newExitLab(t), testwait.Context(t)
	mustRun(t, lab, "zurich", meshd, "grants", "add", "gw-zurich", "--exit", "--state", lab.StateDir("zurich"))
	mustRun(t, lab, "lima", "sh", "-ec", "nft delete table inet own; ip address add 2001:db8:2::1/64 dev lan0 nodad")
	mustRun(t, lab, "pc", "sh", "-ec", "ip address del fd02::5/64 dev eth0; ip address add "+pc+"/64 dev eth0 nodad; ip route replace ::/0 via 2001:db8:2::1")
	mustRun(t, lab, "isp", "ip", "route", "add", "2001:db8:2::/64", "via", "2001:db8::2", "src", web6)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dial := func(network string) net.Conn {
		c, err := lab.World().Host("pc").Dial(ctx, network, "["+web6+"]:81")
		must(err)
		t.Cleanup(func() { c.Close() })
		return c
	}
	listener, err := lab.World().Host("isp").Listen(ctx, "tcp", "["+web6+"]:81")
	must(err)
	defer listener.Close()
	udpServer, err := lab.World().Host("isp").ListenPacket(ctx, "udp", "["+web6+"]:81")
	must(err)
	defer udpServer.Close()
	tcp, udp := dial("tcp"), dial("udp")
	tcpServer, err := listener.Accept()
	must(err)
	defer tcpServer.Close()

	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24 2001:db8:2::/64", "exitNode: zurich")
	mustBeSeenAs(t, lab, "pc", web6, "2001:db8::1")
	mustRun(t, lab, "lima", "nft", "table ip6 watch { chain c { type filter hook postrouting priority 0; oifname wan0 th dport 81 counter; }; }")
	_, err = tcpServer.Write([]byte{0})
	must(err)
	_, err = udpServer.WriteTo([]byte{0}, udp.LocalAddr())
	must(err)
	for _, c := range []net.Conn{tcp, udp} {
		must(c.SetDeadline(time.Now().Add(testwait.Deadline)))
		_, err = c.Read(make([]byte, 1))
		must(err)
		_, _ = c.Write([]byte{0}) // the exit may have reset the connection
	}
	mustBeSeenAs(t, lab, "isp", pc, web6)
	if got := mustRun(t, lab, "lima", "nft", "list", "table", "ip6", "watch"); !strings.Contains(got, "packets 0 ") {
		t.Errorf("older flows bypass the exit:\n%s", got)
	}
}

func TestPublicPrefixesOfSitesDoNotNeedTheExit(t *testing.T) {
	t.Parallel()
	const nas = "2001:db8:1::5"
	lab := newExitLab(t)
	mustRun(t, lab, "zurich", "sh", "-ec", "ip address add 2001:db8:1::1/64 dev lan0 nodad; ip route del default")
	mustRun(t, lab, "nas", "sh", "-ec", "ip address add "+nas+"/64 dev eth0 nodad; ip route add ::/0 via 2001:db8:1::1")
	mustRun(t, lab, "zurich", meshd, "grants", "add", "gw-zurich", "2001:db8:1::/64", "--exit", "--state", lab.StateDir("zurich"))
	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24 fd02::/64", "exitNode: zurich")
	mustPrint(t, lab, "lima", "the IPv4 internet is unreachable through the exit node zurich", meshd+" status")
	mustPrint(t, lab, "lima", "(through gw-zurich, for IPv6", meshd+" status")
	mustPrint(t, lab, "lima", "through the exit node gw-zurich", meshd+" doctor --to "+web6+" --from fd02::5")
	mustRun(t, lab, "zurich", "ip", "route", "del", "::/0")
	mustPrint(t, lab, "lima", "zurich: unavailable", meshd+" status")
	mustNotReach(t, lab, "without an exit", "pc", web4, web6)
	mustBeSeenAs(t, lab, "pc", nas, "fd02::5")
	mustBeSeenAs(t, lab, "nas", "fd02::5", nas)
}

func TestProxyUsesTheExit(t *testing.T) {
	t.Parallel()
	lab := newExitLab(t)
	mustRun(t, lab, "zurich", meshd, "grants", "add", "gw-zurich", "--exit", "--state", lab.StateDir("zurich"))
	mustEnrol(t, lab, "laptop", "laptop", "10.66.0.7/32", "device: netstack\nproxy: 127.0.0.1:1080\nexitNode: acme/zurich")
	const curl = "curl --silent --show-error --http0.9 --max-time 2 --noproxy none --proxy socks5h://127.0.0.1:1080 http://"
	mustPrint(t, lab, "laptop", "2001:db8::1", curl+"["+web6+"]")
	mustPrint(t, lab, "laptop", "203.0.113.1", curl+web4)
	mustPrint(t, lab, "laptop", "curl: (", curl+ispPrivate)

	mustRun(t, lab, "zurich", "nft", "table ip own { chain c { type filter hook forward priority 0; oifname wan0 drop; }; }")
	testwait.True(t, "the warning of the exit", func() bool {
		mustPrint(t, lab, "laptop", "curl: (", curl+web4)
		return strings.Contains(mustRun(t, lab, "zurich", meshd, "status"), "this exit forwards no IPv4 packets")
	})
}
