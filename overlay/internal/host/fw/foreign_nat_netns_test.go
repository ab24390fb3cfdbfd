//go:build integration && linux

package fw

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// engine is what runs containers or virtual machines on the gateway, with the
// rules that it loads, and with port 8080 of the gateway published if it can.
type engine struct {
	name, link, gateway, guest string
	load                       string // command that takes the rules
	publishes                  bool
}

var engines = []engine{
	{"docker", "docker0", "172.17.0.1/16", "172.17.0.2/16", "iptables-nft-restore", true},
	{"docker", "docker0", "172.17.0.1/16", "172.17.0.2/16", "iptables-legacy-restore", true},
	{"libvirt", "virbr0", "192.168.122.1/24", "192.168.122.2/24", "iptables-nft-restore", false},
	{"libvirt", "virbr0", "192.168.122.1/24", "192.168.122.2/24", "iptables-legacy-restore", false},
	{"podman", "podman0", "10.88.0.1/16", "10.88.0.2/16", "nft", true},
	{"lxd", "lxdbr0", "10.30.7.1/24", "10.30.7.2/24", "nft", true},
}

func (e engine) rules() string {
	if e.load == "nft" {
		return "nft -f testdata/" + e.name + ".nft"
	}
	return e.load + " testdata/" + e.name + ".iptables"
}

// knock opens a TCP connection and returns the address that the other end sees.
func knock(t *testing.T, from, to *peer, listen, dial string) (netip.Addr, error) {
	t.Helper()
	var l net.Listener
	if err := to.do(func() (err error) { l, err = net.Listen("tcp", listen); return err }); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	seen := make(chan netip.Addr, 1)
	go func() { // ends when l is closed
		defer close(seen)
		if c, err := l.Accept(); err == nil {
			seen <- c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
			_ = c.Close()
		}
	}()
	if err := from.do(func() error {
		c, err := tryDial(dial)
		if err == nil {
			err = c.Close()
		}
		return err
	}); err != nil {
		return netip.Addr{}, err
	}
	return <-seen, nil
}

func TestContainersOfTheGatewayReachTheMeshAndAreReached(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	sh(t, "for l in all lan0 pm0; do echo 1 > /proc/sys/net/ipv4/conf/$l/rp_filter; done") // as strict as it can be
	f := mustOpen(t, "pm0")
	d := Desired{MTU: 1420, Restrict: true, Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.10.0/24")}}
	for _, e := range engines {
		t.Run(e.name+"-"+e.load, func(t *testing.T) {
			guest := newPeer(t, e.link)
			sh(t, fmt.Sprintf("ip addr add %s dev %s; echo 1 > /proc/sys/net/ipv4/conf/%s/forwarding", e.gateway, e.link, e.link))
			address, _, _ := strings.Cut(e.guest, "/")
			gateway, _, _ := strings.Cut(e.gateway, "/")
			guest.sh(t, fmt.Sprintf("ip addr add %s dev e0; ip route add default via %s", e.guest, gateway))
			defer sh(t, flush+"; ip link del "+e.link)
			sh(t, e.rules())
			d.Networks, d.RemoteAddress = []Network{wired("lan0", "192.168.10.0/24"), veth(e.link, e.gateway)}, netip.MustParseAddr("192.168.20.0")
			mustApply(t, f, d)
			if seen, err := knock(t, guest, far, ":9000", "192.168.20.2:9000"); err != nil || seen != netip.MustParseAddr("192.168.20.1") {
				t.Errorf("from the guest: the far host sees %v, %v, want the address of pm0", seen, err)
			}
			behind := d
			behind.Source = netip.MustParseAddr("192.168.10.1")
			mustApply(t, f, behind)
			if seen, err := knock(t, guest, far, ":9000", "192.168.20.2:9000"); err != nil || seen != behind.Source {
				t.Errorf("from the guest: the far host sees %v, %v, want %v", seen, err, behind.Source)
			}
			if _, err := knock(t, far, guest, ":80", "192.168.10.1:8080"); (err == nil) != e.publishes {
				t.Errorf("published port: %v, want reached %t", err, e.publishes)
			}
			if _, err := knock(t, far, guest, ":80", address+":80"); err == nil {
				t.Error("the far host reaches the guest's own address, which is not announced")
			}
			for _, f := range diagnose(t) { // Docker forwards for nobody but itself
				sh(t, f.Fix)
			}
			if seen, err := knock(t, lan, far, ":9000", "192.168.20.2:9000"); err != nil || seen != netip.MustParseAddr("192.168.10.2") {
				t.Errorf("from the LAN: the far host sees %v, %v", seen, err)
			}
		})
	}
}

// Containers enter the mesh only if a foreign rule translates their sources.
func TestOnlyWhomOthersMasqueradeGetsASourceThatTheMeshBelieves(t *testing.T) {
	if !isolated(t) {
		return
	}
	_, far := newWorld(t)
	guest := newPeer(t, "guest0")
	sh(t, "ip addr add 172.20.0.1/16 dev guest0; echo 1 > /proc/sys/net/ipv4/conf/guest0/forwarding")
	guest.sh(t, "ip addr add 172.20.0.2/16 dev e0; ip route add default via 172.20.0.1")
	f := mustOpen(t, "pm0")
	const none, overlay, hidden = "", "192.168.20.1", "192.168.10.1"
	d := Desired{
		MTU: 1420, Restrict: true, Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.10.0/24")},
		Source: netip.MustParseAddr(hidden), Networks: []Network{bridged("guest0", "172.20.0.0/16")},
		RemoteAddress: netip.MustParseAddr("192.168.20.0"),
	}
	for _, tt := range []struct{ rules, want string }{
		{"-s 172.20.0.0/16 -o wan0 -j MASQUERADE", none},
		{"-s 172.21.0.0/16 -j MASQUERADE", none},
		{"-s 172.20.0.0/16 -d 10.0.0.0/8 -j MASQUERADE", none},
		{"-m mark --mark 1 -j MASQUERADE", none},
		{"-s 172.20.0.0/16 ! -o guest0 -j MASQUERADE", hidden},
		{"! -s 172.21.0.0/16 -j MASQUERADE", hidden},
		{"-o pm0 -j MASQUERADE", hidden},
		{"-m mark ! --mark 0x4000/0x4000 -j RETURN; iptables-%[1]s -t nat -A POSTROUTING -j MASQUERADE", none},
		{"-m mark --mark 0x4000/0x4000 -j RETURN; iptables-%[1]s -t nat -A POSTROUTING -j MASQUERADE", hidden},
		{"-d 192.168.20.0/24 -j ACCEPT; iptables-%[1]s -t nat -A POSTROUTING -j MASQUERADE", none},
		{"-j SNAT --to-source 192.168.20.1", overlay},
		// It cannot be told beforehand: left to the rule.
		{"-m statistic --mode nth --every 1 --packet 0 -j MASQUERADE", overlay},
	} {
		for _, kind := range []string{"nft", "legacy"} {
			rules := strings.ReplaceAll("iptables-%[1]s -t nat -A POSTROUTING "+tt.rules, "%[1]s", kind)
			sh(t, rules)
			mustApply(t, f, d)
			if tt.want == none {
				if table := sh(t, "nft list table inet planetmesh-pm0"); strings.Contains(table, hidden) {
					t.Errorf("%s: the guest is let in:\n%s", rules, table)
				}
			} else if seen, err := knock(t, guest, far, ":9000", "192.168.20.2:9000"); err != nil || seen != netip.MustParseAddr(tt.want) {
				t.Errorf("%s: the far host sees %v, %v, want %s", rules, seen, err, tt.want)
			}
			sh(t, "iptables-"+kind+" -t nat -F")
		}
	}
}

func TestMasqueradingTheWholeLANDoesNotHideItFromTheMesh(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	f := mustOpen(t, "pm0")
	d := Desired{MTU: 1420, Restrict: true, Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.10.0/24"), netip.MustParsePrefix("fd10::/64")}}
	for _, rule := range []string{
		"iptables-nft -t nat -A POSTROUTING -s 192.168.10.0/24 -j MASQUERADE; ip6tables-nft -t nat -A POSTROUTING -s fd10::/64 -j MASQUERADE",
		"iptables-legacy -t nat -A POSTROUTING -s 192.168.10.0/24 -j MASQUERADE",
		"iptables-legacy -t nat -A POSTROUTING -j MASQUERADE",
		"iptables-nft -t nat -I POSTROUTING -j SNAT --to-source 10.9.9.9",
		"nft add table ip n; nft 'add chain ip n p { type nat hook postrouting priority srcnat; }'; nft add rule ip n p masquerade",
		"nft add table inet n; nft 'add chain inet n p { type nat hook postrouting priority 100; }'; nft add rule inet n p ip saddr 192.168.0.0/16 masquerade",
		"nft -f testdata/firewalld.nft",
		"iptables-nft -t mangle -A PREROUTING -i lan0 -j MARK --set-xmark 0x4000/0x4000; iptables-nft -t nat -A POSTROUTING -m mark --mark 0x4000/0x4000 -j MASQUERADE",
	} {
		sh(t, rule)
		mustApply(t, f, d)
		for _, c := range []struct{ dial, want string }{{"192.168.20.2:9000", "192.168.10.2"}, {"[fd20::2]:9000", "fd10::2"}} {
			if seen, err := knock(t, lan, far, ":9000", c.dial); err != nil || seen != netip.MustParseAddr(c.want) {
				t.Errorf("%s: the far host sees %v, %v, want %s", rule, seen, err, c.want)
			}
		}
		sh(t, "nft flush ruleset; iptables-legacy -t nat -F")
	}
}

func TestWhoTranslatesIntoTheMeshOnPurposeIsLeftAlone(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	f := mustOpen(t, "pm0")
	d := Desired{MTU: 1420, Restrict: true, Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.10.0/24")}}
	for _, tt := range []struct{ rules, dial, want string }{
		{"iptables-nft -t nat -A POSTROUTING -s 192.168.10.0/24 -o pm0 -j SNAT --to-source 192.168.10.1", "192.168.20.2:9000", "192.168.10.1"},
		{"iptables-legacy -t nat -N mesh; iptables-legacy -t nat -A POSTROUTING -o pm+ -j mesh; iptables-legacy -t nat -A mesh -j SNAT --to-source 192.168.10.1", "192.168.20.2:9000", "192.168.10.1"},
		{"nft add table ip n; nft 'add chain ip n p { type nat hook postrouting priority srcnat; }'; nft 'add rule ip n p oifname { lan0, pm0 } masquerade'", "192.168.20.2:9000", "192.168.20.1"},
		{"iptables-nft -t nat -A POSTROUTING ! -o pm0 -j MASQUERADE; iptables-nft -t nat -A POSTROUTING -j MASQUERADE", "192.168.20.2:9000", "192.168.10.2"},
		// Redirected by this host: without its address the answers would not come back here.
		{"iptables-nft -t nat -A PREROUTING -d 192.168.10.1 -p tcp --dport 9001 -j DNAT --to-destination 192.168.20.2:9000; iptables-nft -t nat -A POSTROUTING -j MASQUERADE", "192.168.10.1:9001", "192.168.20.1"},
	} {
		sh(t, tt.rules)
		mustApply(t, f, d)
		if seen, err := knock(t, lan, far, ":9000", tt.dial); err != nil || seen != netip.MustParseAddr(tt.want) {
			t.Errorf("%s: the far host sees %v, %v, want %s", tt.rules, seen, err, tt.want)
		}
		sh(t, flush)
	}
}

func TestRulesAboutNATExistOnlyWhileAnotherProgramTranslates(t *testing.T) {
	if !isolated(t) {
		return
	}
	f := mustOpen(t, "pm0")
	d := Desired{MTU: 1420, Restrict: true, Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.10.0/24")}}
	translates := func() bool {
		table := sh(t, "nft list table inet planetmesh-pm0")
		return strings.Contains(table, "ct original") || strings.Contains(table, "nat")
	}
	mustApply(t, f, d)
	if translates() {
		t.Error("our table has rules about NAT")
	}
	sh(t, "nft add table ip n; nft 'add chain ip n p { type nat hook postrouting priority srcnat; }'")
	mustApply(t, f, d)
	if !translates() {
		t.Error("our table does not look at what was translated")
	}
	sh(t, "nft delete table ip n")
	mustApply(t, f, d)
	if translates() {
		t.Error("our table keeps its rules about NAT")
	}
}

func TestTableThatIsTakenAwayAgainAndAgainIsPutBackPatiently(t *testing.T) {
	if !isolated(t) {
		return
	}
	f := mustOpen(t, "pm0")
	d := Desired{MTU: 1420}
	mustApply(t, f, d)
	exists := func() bool {
		return strings.Contains(sh(t, "nft list tables"), "planetmesh-pm0\n")
	}
	for n := range immediateRepairs {
		sh(t, "nft flush ruleset")
		if err := f.Repair(); err != nil || !exists() {
			t.Fatalf("loss %d: %v, back: %t", n+1, err, exists())
		}
	}
	sh(t, "nft flush ruleset")
	err := f.Repair()
	c, ok := errors.AsType[*ContestedError](err)
	if !ok || c.Wait <= 0 || exists() || !strings.Contains(err.Error(), "planetmesh-pm0") {
		t.Fatalf("one loss more: %v, back: %t", err, exists())
	}
}

func TestPublishedPortWorksAtAMappedAddress(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	sh(t, `nft 'table inet ports { chain in { type nat hook prerouting priority dstnat;
		fib daddr type local tcp dport 8080 dnat ip to 192.168.10.2:80; fib daddr type local tcp dport 8080 dnat ip6 to [fd10::2]:80; }; }'`)
	prefix := netip.MustParsePrefix
	table := meshtypes.PrefixMap{
		{LAN: prefix("192.168.10.0/24"), Mesh: prefix("10.200.1.0/24")}, {LAN: prefix("fd10::/64"), Mesh: prefix("fd77::/64")},
	}
	mustApply(t, mustOpen(t, "pm0"), Desired{Restrict: true, Prefixes: []netip.Prefix{table[0].LAN, table[1].LAN}, Map: table})
	var server net.Listener
	if err := lan.do(func() (err error) { server, err = net.Listen("tcp", ":80"); return err }); err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	for _, address := range []string{"10.200.1.1:8080", "[fd77::1]:8080", "10.200.1.2:80", "[fd77::2]:80"} {
		testwait.Until(t, func() error {
			return far.do(func() error {
				c, err := tryDial(address)
				if err != nil {
					return err
				}
				return c.Close()
			})
		})
	}
	// TCP hides a wrong checksum of the first packet, by offloading or by a retransmission.
	far.sh(t, "ping -c 1 -W 60 10.200.1.2 && ping -c 1 -W 60 fd77::2")
}
