//go:build released && integration

package meshlab_test

import (
	"crypto/rand"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// upgradeHosts are the sources and destinations of the matrix, with their addresses.
var upgradeHosts = map[string]string{
	"nas":     "192.168.1.5",  // in the LAN of zurich, which is the exit
	"pbx":     "192.168.11.5", // in a network of zurich that oslo does not import, and reaches through its provider
	"partner": "192.0.2.10",   // behind a leased line of zurich
	"phone":   "10.66.0.7",    // a WireGuard peer of zurich
	"pc":      "192.168.2.5",  // in the LAN of the pair lima-a and lima-b, which use the exit
	"voice":   "192.168.22.5", // in a network of lima-a that a routing rule tries to keep off the exit
	"camera":  "10.3.1.5",     // in the LAN of oslo, which has SNAT and announces a summary
	"till":    "192.168.30.5", // behind an OpenVPN router at oslo
	"guest":   "172.20.0.5",   // behind the same router, which masquerades it
	"isp":     web4,
}

// upgradeServices are further destinations.
var upgradeServices = map[string]string{
	"a forwarded port of the exit":       "203.0.113.1",
	"a host behind oslo's default route": "10.3.9.9",
}

// upgradeResolvers are the DNS servers of the gateways, for the hosts that ask them for a public name.
var upgradeResolvers = map[string]string{"nas": "192.168.1.1", "pc": "192.168.2.1", "camera": "10.3.1.1"}

type upgradeFlow struct{ from, to string }

const publicName = "a public name"

// previousRelease returns the meshd of the release from which this release upgrades.
func previousRelease(t *testing.T) string {
	program := os.Getenv("MESHD_RELEASED")
	if program == "" {
		t.Fatal("MESHD_RELEASED names no program")
	}
	return program
}

// The previous release builds a mesh, whose gateways are then upgraded one by one, as the package does it.
func TestUpgradeOpensNothingAndClosesNothing(t *testing.T) {
	lab := newUpgradeLab(t, previousRelease(t))
	before := passingFlows(t, lab, []upgradeFlow{
		{"pc", "nas"}, {"pc", "isp"}, {"pc", publicName}, {"nas", "camera"}, {"till", "nas"}, {"phone", "camera"}, {"nas", "partner"},
	})
	for _, host := range []string{"zurich", "lima-b", "lima-a", "oslo"} {
		mustRun(t, lab, host, meshd, "check", "meshd.yaml")
		takeOver(t, lab, host, meshd)
	}
	after := passingFlows(t, lab, slices.Collect(maps.Keys(before)))
	var opened, closed int
	for _, f := range upgradeFlows() {
		switch {
		case after[f] && !before[f]:
			opened++
			t.Errorf("the upgrade opens %v", f)
		case before[f] && !after[f]:
			closed++
			t.Errorf("the upgrade closes %v", f)
		}
	}
	fmt.Printf("upgrade: flows %d, passing %d, opened %d, closed %d\n", len(upgradeFlows()), len(before), opened, closed)
}

func TestUpgradeOfAGatewayWithOldDefaultsIsNotSilent(t *testing.T) {
	previous := previousRelease(t)
	lab := newLab(t, lanTopology(
		lanSite{host: "nas", lan: "192.168.1", gateways: []string{"zurich"}},
		lanSite{host: "pc", lan: "192.168.2", gateways: []string{"lima"}}))
	lab.Use(previous)
	const common, step, logged = "portMapping: off\n", "in meshd.yaml, and restart meshd", "opened="
	mustEnrol(t, lab, "zurich", "zurich", "192.168.1.0/24", common+"compatibility: 0.4")
	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24", common+"compatibility: 0.4")
	mustRefuse := func(host, want string, flags ...string) {
		t.Helper()
		out, err := lab.World().Host(host).Command(t.Context(), meshd, append(flags, "meshd.yaml")...).CombinedOutput()
		if err == nil || !strings.Contains(string(out), want) {
			t.Errorf("meshd %s on %s: %v, want a failure with %q\n%s", flags, host, err, want, out)
		}
	}
	mustRefuse("zurich", "meshd.yaml:2: compatibility", "check")

	// The gateways remember their defaults, also without the line.
	for _, host := range []string{"zurich", "lima"} {
		mustWrite(t, lab, host, "meshd.yaml", common)
		takeOver(t, lab, host, previous)
		mustRefuse(host, step, "check", "--lenient")
	}

	// The operator of zurich follows the message.
	mustWrite(t, lab, "zurich", "meshd.yaml", common+"compatibility: 0.5")
	takeOver(t, lab, "zurich", previous)
	mustRun(t, lab, "zurich", meshd, "check", "meshd.yaml")
	takeOver(t, lab, "zurich", meshd)
	if log := lab.Process("zurich").Log(); strings.Contains(log, logged) {
		t.Errorf("the upgrade changes nothing, but the log says:\n%s", log)
	}

	// The operator of lima does not run the check.
	for start, want := range []int{1, 0} {
		takeOver(t, lab, "lima", meshd)
		mustPrint(t, lab, "lima", "1 of 1 other gateways up", meshd+" status")
		if log := lab.Process("lima").Log(); strings.Count(log, logged) != want {
			t.Errorf("start %d: want %d warnings about the defaults in the log:\n%s", start+1, want, log)
		}
	}
}

// The check fails, so the package leaves the previous release running until the host boots.
func TestUpgradeProtectsTheFirstBoot(t *testing.T) {
	lab := newLab(t, lanTopology(
		lanSite{host: "nas", lan: "192.168.1", gateways: []string{"zurich"}},
		lanSite{host: "pc", lan: "192.168.2", gateways: []string{"lima"}}))
	lab.Use(previousRelease(t))
	mustRun(t, lab, "lima", "ip", "route", "add", "default", "via", "203.0.113.1")
	mustEnrol(t, lab, "zurich", "zurich", "192.168.1.0/24 192.0.2.0/24", "portMapping: off")
	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24", "portMapping: off\naccept: [192.168.1.0/24, 192.0.2.0/24]")
	mustPrint(t, lab, "pc", " 0% packet loss", "ping -c1 -W1 192.168.1.5")
	mustPrint(t, lab, "lima", "192.0.2.0/24", "ip route show type unreachable")
	mustPrint(t, lab, "lima", "invalid.yaml:1", meshd+" check --lenient "+mustWrite(t, lab, "lima", "invalid.yaml", "nonsense: 1"))
	if err := lab.Stop(testwait.Context(t), "lima"); err != nil {
		t.Fatal(err)
	}
	mustRoute(t, lab, "lima", "192.168.1.5", "wan0", "after the stop of the previous release")

	mustRun(t, lab, "lima", meshd, "killswitch", "--state", lab.StateDir("lima"))
	for _, addr := range []string{"192.168.1.5", "192.0.2.5"} {
		mustRoute(t, lab, "lima", addr, "nowhere", "at the first boot")
	}
	// Only the rule for uplinks stops the packets that a routing rule diverts. The LAN and the uplink itself still work.
	mustRun(t, lab, "lima", "sh", "-ec", `ip route add default via 203.0.113.1 table 101; ip rule add pref 2001 to 192.168.1.0/24 lookup 101
		if ping -c1 -W1 192.168.1.1; then exit 1; fi; ping -c1 192.168.2.5; ping -c1 203.0.113.1`)
	mustPrint(t, lab, "lima", "counter packets 1 ", "nft list chain inet planetmesh-pm0 leak")
}

func TestUpgradeNamesAnUplinkSubnetOfAnotherSite(t *testing.T) {
	lab := newLab(t, lanTopology(
		lanSite{host: "nas", lan: "192.168.1", gateways: []string{"zurich"}},
		lanSite{host: "pc", lan: "192.168.2", gateways: []string{"lima"}}))
	lab.Use(previousRelease(t))
	mustRun(t, lab, "lima", "sh", "-ec", `ip route add default via 203.0.113.1
		ip address add 192.168.1.200/25 dev wan0; ip address add 10.7.0.2/24 dev wan0`)
	mustEnrol(t, lab, "zurich", "zurich", "192.168.1.0/24 10.7.0.0/24", "portMapping: off")
	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24", "portMapping: off")
	const line = "unencrypted: [10.7.0.0/24, 192.168.1.128/25]"
	mustPrint(t, lab, "lima", line, meshd+" check "+mustWrite(t, lab, "lima", "next.yaml", "portMapping: off"))
	mustRun(t, lab, "lima", meshd, "check", mustWrite(t, lab, "lima", "next.yaml", line))
}

func newUpgradeLab(t *testing.T, program string) *meshlab.Lab {
	topology := lanTopology(
		lanSite{host: "nas", lan: "192.168.1", gateways: []string{"zurich"}},
		lanSite{host: "pc", lan: "192.168.2", gateways: []string{"lima-a", "lima-b"}},
		lanSite{host: "camera", lan: "10.3.1", gateways: []string{"oslo"}},
		lanSite{host: "till", lan: "192.168.30", gateways: []string{"branch"}})
	address := func(text string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(text + "/24")} }
	for name, addr := range map[string]string{"isp": ispOnLink, "phone": "203.0.113.50"} {
		topology.Hosts = append(topology.Hosts, netlab.HostSpec{Name: name, Interfaces: []netlab.Iface{{Net: "wan", Name: "wan0", Addrs: address(addr)}}})
	}
	for _, n := range []struct{ host, gateway, subnet string }{
		{"pbx", "zurich", "192.168.11"}, {"partner", "zurich", "10.77.0"}, {"voice", "lima-a", "192.168.22"}, {"guest", "branch", "172.20.0"},
	} {
		topology.Nets = append(topology.Nets, netlab.Net{Name: n.host, Prefixes: address(n.subnet + ".0")})
		topology.Hosts = append(topology.Hosts, netlab.HostSpec{
			Name: n.host, Interfaces: []netlab.Iface{{Net: n.host, Name: "eth0", Addrs: address(n.subnet + ".5")}},
			Gateways: []netip.Addr{netip.MustParseAddr(n.subnet + ".1")},
		})
		gateway := topology.Host(n.gateway)
		gateway.Interfaces = append(gateway.Interfaces, netlab.Iface{Net: n.host, Name: n.host + "0", Addrs: address(n.subnet + ".1")})
	}
	lab := newLab(t, topology)
	lab.Use(program)
	const router = "echo 1 >/proc/sys/net/ipv4/ip_forward; ip route add default via " + ispOnLink + `
		echo nameserver ` + web4 + ` >resolv.conf; mount --bind resolv.conf /etc/resolv.conf
		nft 'table ip own { chain out { type nat hook postrouting priority srcnat; oifname { wan0, partner0 } masquerade; }; }'; `
	for host, script := range map[string]string{
		"isp": "echo 1 >/proc/sys/net/ipv4/ip_forward; ip address add " + web4 + " dev lo; ip address add 10.3.9.9 dev lo; " +
			"ip route add 192.168.11.0/24 via 203.0.113.1",
		"partner": "ip address add 192.0.2.10 dev lo",
		"zurich": router + `ip route add 192.0.2.0/24 via 10.77.0.5
			nft 'table ip own { chain in { type nat hook prerouting priority dstnat; iifname wan0 ip daddr 203.0.113.1 tcp dport 80 dnat to 192.168.1.5; }; }'`,
		"lima-a": router + "ip rule add pref 100 from 192.168.22.0/24 lookup main",
		"lima-b": router,
		"oslo":   router,
		"branch": `echo 1 >/proc/sys/net/ipv4/ip_forward
			nft 'table ip own { chain out { type nat hook postrouting priority srcnat; ip saddr 172.20.0.0/24 masquerade; }; }'`,
	} {
		mustRun(t, lab, host, "sh", "-ec", script)
	}
	for host := range upgradeHosts {
		mustReflect(t, lab, host)
	}
	mustAnswerWithTheSource(t, lab.World().Host("isp"))
	startUpgradeMesh(t, lab)
	return lab
}

func startUpgradeMesh(t *testing.T, lab *meshlab.Lab) {
	secret := mustRun(t, lab, "branch", "openvpn", "--genkey", "secret", "/dev/stdout")
	for _, host := range []string{"branch", "oslo"} {
		mustRun(t, lab, host, "chmod", "600", mustWrite(t, lab, host, "branch.key", secret))
	}
	const common = "portMapping: off\ndns: {listen: auto}\n"
	mustEnrol(t, lab, "zurich", "zurich", "192.168.1.0/24 192.168.11.0/24 10.66.0.0/24",
		common+"offerExit: true\nwireguard: [{name: phone, prefixes: [10.66.0.7/32]}]")
	mustRun(t, lab, "zurich", lab.Program(), "grants", "add", "gw-zurich", "--exit")
	mustEnrol(t, lab, "lima-a", "lima", "192.168.2.0/24 192.168.22.0/24", common+"exitNode: zurich")
	mustEnrol(t, lab, "lima-b", "lima", "192.168.2.0/24", common+"exitNode: zurich\nannounce: [{prefix: 192.168.2.0/24, priority: 9}]")
	mustEnrol(t, lab, "oslo", "oslo", "10.3.0.0/16 192.168.30.0/24", common+`snat: [10.3.1.0/24]
accept: [192.168.1.0/24, 192.168.2.0/24, 192.168.22.0/24, 10.66.0.0/24]
openvpn:
  - {name: branch, mode: static, listen: ":1195", tunnel: {local: 10.90.0.1, peer: 10.90.0.2}, key: branch.key, cipher: AES-256-CBC, prefixes: [192.168.30.0/24]}`)
	mustWrite(t, lab, "zurich", "policy", "deny from site:lima to 192.168.30.0/24\ndeny from 192.168.22.0/24 to 192.168.1.0/24\n")
	mustRun(t, lab, "zurich", lab.Program(), "policy", "set", "policy", "--yes")

	start := func(host, command string) {
		words := strings.Fields(command)
		if _, err := lab.World().Host(host).Start(t.Context(), words[0], words[1:]...); err != nil {
			t.Fatal(err)
		}
	}
	start("branch", "openvpn --dev tun0 --remote 203.0.113.4 1195 --nobind --cipher AES-256-CBC --ifconfig 10.90.0.2 10.90.0.1 --ping 1 "+
		"--route 192.168.0.0 255.255.0.0 --route 10.0.0.0 255.0.0.0 --secret branch.key")
	file := mustRun(t, lab, "zurich", lab.Program(), "wireguard", "phone", "--show-key", "--prefix", "192.168.0.0/16", "--prefix", "10.0.0.0/8",
		"--gateway", "203.0.113.1", "--state", lab.StateDir("zurich"), "--config", "meshd.yaml")
	mustWrite(t, lab, "phone", "wg0.conf", regexp.MustCompile(`(?m)^(Address|DNS|MTU).*$`).ReplaceAllString(file, ""))
	start("phone", "wireguard-go -f wg0")
	mustPrint(t, lab, "phone", "interface: wg0", "wg show wg0")
	mustRun(t, lab, "phone", "sh", "-ec", `wg setconf wg0 wg0.conf; ip address add 10.66.0.7 dev wg0; ip link set wg0 up
		ip route add 192.168.0.0/16 dev wg0; ip route add 10.0.0.0/8 dev wg0`)
}

// takeOver replaces the process of a gateway with a program.
func takeOver(t *testing.T, lab *meshlab.Lab, host, program string) {
	t.Helper()
	if err := lab.Process(host).Signal(syscall.SIGUSR2); err != nil {
		t.Fatal(err)
	}
	<-lab.Process(host).Done()
	if err := lab.RunProgram(testwait.Context(t), host, program, "--config", "meshd.yaml"); err != nil {
		t.Fatal(err)
	}
}

func upgradeFlows() (flows []upgradeFlow) {
	for _, from := range slices.Sorted(maps.Keys(upgradeHosts)) {
		for _, to := range slices.Concat(slices.Sorted(maps.Keys(upgradeHosts)), slices.Sorted(maps.Keys(upgradeServices))) {
			if from != to {
				flows = append(flows, upgradeFlow{from, to})
			}
		}
		if upgradeResolvers[from] != "" {
			flows = append(flows, upgradeFlow{from, publicName})
		}
	}
	return flows
}

// passingFlows probes all flows until each expected flow has passed, and for some more rounds. It returns the flows that have
// passed in these last rounds, or in any round if they are expected.
func passingFlows(t *testing.T, lab *meshlab.Lab, expected []upgradeFlow) map[upgradeFlow]bool {
	const lastRounds = 4
	passed := make(map[upgradeFlow]bool)
	missing := func() []upgradeFlow {
		return slices.DeleteFunc(slices.Clone(expected), func(f upgradeFlow) bool { return passed[f] })
	}
	round := func(flows []upgradeFlow) {
		var mu sync.Mutex
		var wg sync.WaitGroup
		for _, f := range flows {
			wg.Go(func() {
				if f.passes(t, lab) {
					mu.Lock()
					defer mu.Unlock()
					passed[f] = true
				}
			})
		}
		wg.Wait()
	}
	for end := time.Now().Add(testwait.Deadline); len(missing()) > 0; time.Sleep(time.Second) {
		if time.Now().After(end) {
			t.Errorf("these flows do not pass: %v", missing())
			break
		}
		round(missing())
	}
	for range lastRounds {
		round(upgradeFlows())
	}
	return passed
}

func (f upgradeFlow) passes(t *testing.T, lab *meshlab.Lab) bool {
	if f.to != publicName {
		seen, _ := sourceSeen(t, lab, f.from, upgradeHosts[f.to]+upgradeServices[f.to])
		return seen != ""
	}
	conn, err := lab.World().Host(f.from).Dial(t.Context(), "udp", upgradeResolvers[f.from]+":53")
	if err != nil {
		return false
	}
	defer conn.Close()
	query := new(dns.Msg).SetQuestion(rand.Text()+".example.org.", dns.TypeA)
	answer, _, err := (&dns.Client{Timeout: 2 * time.Second}).ExchangeWithConn(query, &dns.Conn{Conn: conn})
	return err == nil && len(answer.Answer) > 0
}
