//go:build integration && linux

package fw

import (
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// A change that raises one of these numbers slows down every packet of a gateway.
func TestRulesThatAPacketMeets(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	client := mustDialUDP(t, lan, "192.168.10.2:5000", "192.168.20.2:5000")
	server := mustDialUDP(t, far, "192.168.20.2:5000", "192.168.10.2:5000")
	plain := Desired{
		MTU:            1420,
		Restrict:       true,
		Prefixes:       []netip.Prefix{netip.MustParsePrefix("192.168.10.0/24")},
		Address:        netip.MustParseAddr("fd20::1"),
		CountUntracked: true,
	}
	pairWithACL := plain
	pairWithACL.CountTransit = true
	pairWithACL.CountSources = true
	pairWithACL.Policy = mustFilter(t, "deny from any to any")
	for _, tt := range []struct {
		name     string
		link     string
		desired  Desired
		from, to net.Conn
		want     int
	}{
		{"past the mesh", "pm9", plain, client, server, 2},
		{"into the mesh", "pm0", plain, client, server, 4},
		{"out of the mesh", "pm0", plain, server, client, 4},
		{"past the mesh, at a pair with an ACL", "pm9", pairWithACL, client, server, 16},
		{"into the mesh, at a pair with an ACL", "pm0", pairWithACL, client, server, 29},
		{"out of the mesh, at a pair with an ACL", "pm0", pairWithACL, server, client, 34},
	} {
		if got := rulesMet(t, tt.link, tt.desired, tt.from, tt.to); got != tt.want {
			t.Errorf("%s: a datagram meets %d rules of the main table, want %d", tt.name, got, tt.want)
		}
	}
}

// rulesMet installs the main table with a counter at the start of each rule, and sends datagrams.
func rulesMet(t *testing.T, link string, d Desired, from, to net.Conn) (rules int) {
	t.Helper()
	f := &Firewall{table: "counted", link: link}
	chains := f.chains(d, foreignNAT{})
	for _, c := range chains {
		for i, rule := range c.rules {
			c.rules[i] = slices.Concat(count(), rule)
		}
	}
	if err := f.replaceTable(chains, contentOf(d, chains)); err != nil {
		t.Fatal(err)
	}
	const datagrams = 200 // far more than the packets of neighbour discovery
	for range datagrams {
		if !passes(from, to, testwait.Deadline) {
			t.Fatal("a datagram does not pass")
		}
	}
	for _, match := range regexp.MustCompile(`\tcounter packets (\d+)`).FindAllStringSubmatch(sh(t, "nft list table inet counted"), -1) {
		packets, _ := strconv.Atoi(match[1])
		rules += packets / datagrams
	}
	return rules
}

func TestTransitCountsTestPacketsApartAndDropsThem(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	f := mustOpen(t, "pm0")
	mustApply(t, f, Desired{CountTransit: true})
	for family, ends := range [][2]string{{"192.168.10.2:5000", "192.168.20.2:5000"}, {"[fd10::2]:5000", "[fd20::2]:5000"}} {
		client := mustDialUDP(t, lan, ends[0], ends[1])
		server := mustDialUDP(t, far, ends[1], ends[0])
		for test, c := range map[string][2]net.Conn{TestOutbound: {client, server}, TestInbound: {server, client}} {
			const similar = testPayload + "x"
			_, _ = c[0].Write([]byte(test))
			_, _ = c[0].Write([]byte(similar))
			got := make([]byte, len(similar))
			_ = c[1].SetReadDeadline(time.Now().Add(testwait.Deadline))
			if _, err := c[1].Read(got); err != nil || string(got) != similar {
				t.Fatalf("got %q, %v; want %q", got, err, similar)
			}
		}
		got, _, err := f.Transit()
		for _, d := range []Direction{got[family].In, got[family].Out} {
			if err != nil || d.Entered != 1 || d.Left != 1 || d.Tests != 1 {
				t.Errorf("%v: got %+v, %v; want one datagram and one test packet", ends, d, err)
			}
		}
	}
}

func TestReplyForAnAbsentPeerDoesNotCountAsDropped(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	sh(t, "ip route add unreachable 10.66.0.0/24")
	far.sh(t, "ip route replace 10.66.0.0/24 via 192.168.20.1")
	f := mustOpen(t, "pm0")
	p := netip.MustParsePrefix
	mustApply(t, f, Desired{ExitClient: ExitClient{
		Enabled: true, Local: []netip.Prefix{p("192.168.10.0/24")}, Attached: []netip.Prefix{p("10.66.0.0/24")},
	}})
	if _, err := mustDialUDP(t, far, "192.168.20.2:80", "10.66.0.7:1000").Write([]byte{1}); err != nil {
		t.Fatal(err)
	}
	server, client := mustDialUDP(t, far, "192.168.20.2:81", "192.168.10.2:1000"), mustDialUDP(t, lan, "192.168.10.2:1000", "192.168.20.2:81")
	if !arrives(t, server, client, true) {
		t.Fatal("the reply does not reach the LAN")
	}
	if got, want := f.ExitTransit()[0], (Direction{Offered: 1, Passed: 1}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
