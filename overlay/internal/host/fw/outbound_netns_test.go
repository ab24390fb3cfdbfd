//go:build integration && linux

package fw

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

func wired(link, subnet string) Network {
	return Network{Link: link, Subnets: []netip.Prefix{netip.MustParsePrefix(subnet).Masked()}}
}

func bridged(link, subnet string) Network {
	n := wired(link, subnet)
	n.Virtual = hostnet.VirtualNetwork
	return n
}

func veth(link, subnet string) Network {
	n := wired(link, subnet)
	n.Virtual = hostnet.VirtualCable
	return n
}

func nested(n Network) Network {
	n.Virtual = hostnet.VirtualNested
	return n
}

func TestUnannouncedSourcesNeedToBeContainersOrChosen(t *testing.T) {
	if !isolated(t) {
		return
	}
	const (
		subnet   = "172.20.0.0/22"
		nat      = "iptables -t nat -A POSTROUTING -j MASQUERADE "
		bySource = nat + "-s " + subnet
		forward  = "; iptables -A FORWARD "
		closed   = forward + "-i net0 -j DROP"
		sets     = "nft 'table ip t { set s { type ipv4_addr; flags interval; elements = { 172.20.0.0/22, 192.168.10.0/24 }; }; chain c { "
		blocked  = "[{net0 " + subnet + "}]"
	)
	f := mustOpen(t, "pm0")
	for _, tt := range []struct {
		name        string
		network     Network
		rules, want string // chosen, containers and blocked
	}{
		{"guest VLAN", wired("net0", subnet), bySource + " ! -o net0", "[] [] " + blocked},
		{"rule for the uplink", wired("net0", subnet), bySource + " -o wan0", "[] [] []"},
		{"SNAT", wired("net0", subnet), "iptables -t nat -A POSTROUTING -j SNAT --to 192.168.10.1", "[] [] " + blocked},
		{"guests behind a veth", veth("net0", subnet), bySource + closed, "[] [] " + blocked},
		{"namespace behind a veth", veth("net0", subnet), bySource, "[] [net0] []"},
		{"guests of a gateway in a container", nested(wired("net0", subnet)), bySource, "[] [] " + blocked},
		{"general rule in a container", nested(wired("net0", subnet)), nat, "[] [] " + blocked},
		{"Docker's rule in a container", nested(wired("net0", subnet)), bySource + " ! -o net0", "[] [net0] []"},
		{"LXC's rule in a container", nested(wired("net0", subnet)), bySource + " ! -d " + subnet, "[] [net0] []"},
		{"masquerade by a set", veth("net0", subnet), sets + "type nat hook postrouting priority 100; ip saddr @s masquerade; }; }'", "[] [net0] []"},
		{"drop by a set", bridged("net0", subnet), sets + "type filter hook forward priority 0; ip daddr @s drop; }; }'; " + bySource, "[] [] " + blocked},
		{"exception for DNS", bridged("net0", subnet), bySource + forward + "-i net0 -p udp --dport 53 -j ACCEPT" + closed, "[] [] " + blocked},
		{"port closed towards the LAN", bridged("net0", subnet), bySource + forward + "-i net0 -o lan0 -p tcp --dport 22 -j DROP", "[] [] " + blocked},
		{"port closed everywhere", bridged("net0", subnet), bySource + forward + "-i net0 -p tcp --dport 25 -j DROP", "[] [net0] []"},
		{"accept for all senders", bridged("net0", subnet), bySource + forward + "-o pm0 -j ACCEPT" + closed, "[] [] " + blocked},
		{"accept towards the mesh", bridged("net0", subnet), bySource + forward + "-i net0 -o pm0 -j ACCEPT" + closed, "[net0 " + subnet + "] [] []"},
		{"accept for a remote host", bridged("net0", subnet), bySource + forward + "-i net0 -d 192.168.20.2 -j ACCEPT" + closed, "[net0 " + subnet + " to 192.168.20.2/32] [] []"},
		{"NAT towards a remote LAN", wired("net0", subnet), bySource + " -d 192.168.20.0/24", "[" + subnet + " to 192.168.20.0/24] [] []"},
		{"NAT for an interface", wired("net0", subnet), sets + "type nat hook postrouting priority 100; iifname net0 oifname pm0 masquerade; }; }'", "[net0 0.0.0.0/0] [] []"},
		{"containers behind a veth", veth("net0", subnet), bySource + " ! -o net0", "[] [net0] []"},
		{"pod with a host route", Network{Link: "net0", Virtual: hostnet.VirtualCable}, nat, "[] [net0] []"},
		{"container bridge", bridged("net0", subnet), bySource, "[] [net0] []"},
		{"bridge that may not reach the LAN", bridged("net0", subnet), bySource + "; iptables -A FORWARD -i net0 -o lan0 -j REJECT", "[] [] " + blocked},
		{"rest of the LAN", bridged("net0", "192.168.10.0/23"), nat, "[] [] [{net0 192.168.10.0/23}]"},
		{"chosen", wired("net0", subnet), bySource + "; " + bySource + " -o pm0", "[" + subnet + "] [] []"},
		{"another network is chosen", wired("net0", subnet), bySource + "; " + nat + "-s 10.9.0.0/16 -o pm0", "[10.9.0.0/16] [] " + blocked},
		{"all others are chosen", wired("net0", subnet), bySource + "; " + nat + "! -s " + subnet + " -o pm0", "[0.0.0.0/0] [] " + blocked},
	} {
		for _, iptables := range []string{"iptables-nft", "iptables-legacy"} {
			sh(t, strings.ReplaceAll(tt.rules, "iptables", iptables))
			lan := wired("lan0", "192.168.10.0/24")
			remote := netip.MustParsePrefix("192.168.20.0/24")
			mustApply(t, f, Desired{Restrict: true, Prefixes: lan.Subnets, Networks: []Network{lan, tt.network}, Remote: []netip.Prefix{remote},
				RemoteAddress: remote.Addr()})
			var chosen []string
			for _, s := range f.foreignNAT.outbound.selected {
				chosen = append(chosen, strings.TrimSpace(strings.TrimSuffix(fmt.Sprintf("%s %v to %v", s.link, s.from, s.to), " to 0.0.0.0/0")))
			}
			if got := fmt.Sprint(chosen, f.foreignNAT.outbound.containers, f.Blocked()); got != tt.want {
				t.Errorf("%s, %s: got %s, want %s", tt.name, iptables, got, tt.want)
			}
			sh(t, iptables+" -F; "+iptables+" -t nat -F; nft 'add table ip t; delete table ip t'")
		}
	}
}

func TestUnannouncedSourceGetsAnICMPErrorAndIsCounted(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	f := mustOpen(t, "pm0")
	want := Desired{Restrict: true, Prefixes: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}}
	mustApply(t, f, want)
	for address, errno := range map[string]unix.Errno{"192.168.20.2:80": unix.EHOSTUNREACH, "[fd20::2]:80": unix.EACCES} {
		err := lan.do(func() error { _, err := net.DialTimeout("tcp", address, testwait.Deadline); return err })
		if !errors.Is(err, errno) {
			t.Errorf("got %v, want %v", err, errno)
		}
	}
	want.Prefixes = []netip.Prefix{netip.MustParsePrefix("fd10::/64")}
	mustApply(t, f, want) // the new table has a new counter
	if first, second := f.TakeRejected(), f.TakeRejected(); first < 2 || second != 0 {
		t.Errorf("counted %d packets, and then %d", first, second)
	}
	testwait.True(t, "an announced source passes", func() bool { return reachable(t, lan, far, 6) == "to from" })

	want.Address = netip.MustParseAddr("fd10::2")
	mustApply(t, f, want)
	if got := reachable(t, lan, far, 6); got != "" {
		t.Errorf("a host with the overlay address of its gateway: %q", got)
	}
}
