//go:build integration

package meshlab_test

import (
	"fmt"
	"net"
	"testing"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
)

const publishedNames = "dns: {hosts: {nas: 192.168.1.5}}\n"

func TestPublishingNamesLeavesPort53ToTheDNSServerOfTheHost(t *testing.T) {
	t.Parallel()
	lab := newLab(t, lanTopology(lanSite{host: "nas", lan: "192.168.1", gateways: []string{"zurich"}}))
	mustRun(t, lab, "zurich", "ip", "address", "add", "fd01::1/64", "dev", "lan0", "nodad")
	mustRun(t, lab, "nas", "ip", "address", "add", "fd01::5/64", "dev", "eth0", "nodad")
	mustRun(t, lab, "zurich", "nft", "table inet host { chain in { type filter hook input priority 0; "+
		"ct state invalid drop; ct state new meta l4proto { tcp, udp } th dport != 53 drop; }; }")
	mustEnrol(t, lab, "zurich", "zurich", "192.168.1.0/24 fd01::/64", publishedNames)
	mustGetRcode(t, lab, dns.RcodeSuccess)
	mustRun(t, lab, "zurich", "sh", "-ec", `saved=$(nft list ruleset); echo "flush ruleset; $saved" | nft -f -`)
	mustGetRcode(t, lab, dns.RcodeSuccess)
	mustRun(t, lab, "zurich", "nft", "flush", "ruleset")
	mustGetRcode(t, lab, dns.RcodeSuccess)

	for range 2 { // the server starts after meshd, and then restarts
		stop := mustServeNXDOMAIN(t, lab)
		mustGetRcode(t, lab, dns.RcodeNameError)
		mustPrint(t, lab, "zurich", "another DNS server of this host", meshd+" status")
		stop()
		mustPrint(t, lab, "zurich", "may be restarting", meshd+" status --json")
		mustRun(t, lab, "zurich", meshd, "reload")
		mustGetRcode(t, lab, dns.RcodeSuccess)
	}
}

// mustServeNXDOMAIN runs a DNS server on the wildcard address of zurich, as dnsmasq does.
func mustServeNXDOMAIN(t *testing.T, lab *meshlab.Lab) (stop func()) {
	t.Helper()
	host := lab.World().Host("zurich")
	udp, err := host.ListenPacket(t.Context(), "udp", ":53")
	if err != nil {
		t.Fatal(err)
	}
	tcp, err := host.Listen(t.Context(), "tcp", ":53")
	if err != nil {
		t.Fatal(err)
	}
	handler := dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) { _ = w.WriteMsg(new(dns.Msg).SetRcode(q, dns.RcodeNameError)) })
	go func() { _ = dns.ActivateAndServe(nil, udp, handler) }() // both end with their sockets
	go func() { _ = dns.ActivateAndServe(tcp, nil, handler) }()
	return func() { _, _ = udp.Close(), tcp.Close() }
}

// mustGetRcode queries zurich from its LAN and from itself, over both transports and address families.
func mustGetRcode(t *testing.T, lab *meshlab.Lab, want int) {
	t.Helper()
	query := func(from, network, server string) error {
		c, err := lab.World().Host(from).Dial(testwait.Context(t), network, net.JoinHostPort(server, "53"))
		if err != nil {
			return err
		}
		defer c.Close()
		query := new(dns.Msg).SetQuestion("nas.zurich.acme.internal.", dns.TypeA)
		reply, _, err := new(dns.Client).ExchangeWithConn(query, &dns.Conn{Conn: c})
		if err == nil && reply.Rcode != want {
			err = fmt.Errorf("%s from %s to %s: got %s, want %s", network, from, server, dns.RcodeToString[reply.Rcode], dns.RcodeToString[want])
		}
		return err
	}
	for _, from := range []string{"nas", "zurich"} {
		for _, network := range []string{"udp", "tcp"} {
			for _, server := range []string{"192.168.1.1", "fd01::1"} {
				testwait.Until(t, func() error { return query(from, network, server) })
			}
		}
	}
}
