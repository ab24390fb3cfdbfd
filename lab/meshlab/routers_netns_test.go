//go:build integration && routing

package meshlab_test

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

var histories = flag.Int("histories", 30, "the number of migrations in TestRoutersMigrateAndRollBack")

// The ports of each LAN host, and the port that a router translates to openPort for the packets of a tunnel.
const openPort, closedPort, translatedPort = 7, 22, 8080

// routers is the world of docs/migrate-routers.md: the routers gw1 to gw3, each with a LAN host and a tunnel to the others.
type routers struct {
	*meshlab.Lab
	t       *testing.T
	openvpn map[string]*netlab.Process // by HOST/INTERFACE
	founder int                        // 0 before the mesh exists
}

var routerNumbers = []int{1, 2, 3}

func routerName(n int) string { return fmt.Sprintf("gw%d", n) }

func otherRouters(n int) []int {
	return slices.DeleteFunc(slices.Clone(routerNumbers), func(o int) bool { return o == n })
}

func (w *routers) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *routers) shell(n int, format string, args ...any) {
	w.t.Helper()
	w.must(w.Shell(testwait.Context(w.t), routerName(n), fmt.Sprintf(format, args...)))
}

func (w *routers) uplink(n int) string { return fmt.Sprintf("10.4.0.%d", 89+n) }

// newRouters starts the hosts. The certificates name no extended key usage, as those of OpenSSL's CA.pl.
func newRouters(t *testing.T) *routers {
	var topology netlab.Topology
	topology.Nets = []netlab.Net{{Name: "underlay", Prefixes: []netip.Prefix{netlab.Underlay4}}}
	for _, n := range routerNumbers {
		topology.AddSite(netlab.Site{Number: n, Hosts: []netlab.SiteHost{{Name: fmt.Sprintf("h%d", n), Number: 2}}})
		topology.Host(routerName(n)).Forward = true
	}
	lab, err := meshlab.Start(t.Context(), topology, meshd)
	w := &routers{Lab: lab, t: t, openvpn: make(map[string]*netlab.Process)}
	w.must(err)
	t.Cleanup(func() {
		if t.Failed() {
			for name, p := range w.openvpn {
				t.Logf("%s:\n%s", name, p.Log())
			}
			for _, n := range routerNumbers {
				routes, _ := lab.World().Host(routerName(n)).Run(context.Background(), "ip", "route")
				t.Logf("%s:\n%s", routerName(n), routes)
			}
			t.Log(lab.Logs())
		}
		w.must(lab.Close())
	})
	keys := t.TempDir()
	w.shell(1, `cd %s; for k in 12 13 23; do openvpn --genkey secret $k.secret; done
		new='openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
		$new -x509 -subj /CN=ca -keyout ca.key -out ca.crt
		for n in 1 2 3; do $new -x509 -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE \
			-subj /CN=r$n -keyout $n.key -out $n.crt; done`, keys)
	for _, n := range routerNumbers {
		w.shell(n, `mkdir -p etc/openvpn; cp %s/* etc/openvpn; ip route add default dev eth0
			sysctl -w net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.default.rp_filter=0`, keys)
		w.filter(n)
		w.echo(n, openPort)
		w.echo(n, closedPort)
	}
	return w
}

// filter gives a router its firewall and NAT rules, and counts the packets of the LANs that leave by the uplink.
func (w *routers) filter(n int) {
	o := otherRouters(n)
	w.shell(n, `nft 'table ip site {
		counter clear {}
		chain forward { type filter hook forward priority 0;
			iifname { vtun%[1]d, pm0 } ip saddr 192.168.%[1]d.2 udp dport %[4]d drop; }
		chain translate { type nat hook prerouting priority -100;
			iifname { vtun%[2]d, pm0 } ip saddr 192.168.%[2]d.2 udp dport %[5]d dnat to 192.168.%[3]d.2:%[6]d; }
		chain leave { type filter hook postrouting priority 500; oifname eth0 ip daddr 192.168.0.0/16 counter name clear; }
		chain line { type filter hook input priority -10; }
	}'`, o[0], o[1], n, closedPort, translatedPort, openPort)
}

// echo answers each datagram with the source address that it had.
func (w *routers) echo(n, port int) {
	conn, err := w.World().Host(fmt.Sprintf("h%d", n)).ListenPacket(w.t.Context(), "udp", fmt.Sprintf(":%d", port))
	w.must(err)
	w.t.Cleanup(func() { conn.Close() })
	go func() { // ends with the socket
		for {
			_, from, err := conn.ReadFrom(make([]byte, 64))
			if err != nil {
				return
			}
			_, _ = conn.WriteTo([]byte(from.(*net.UDPAddr).IP.String()), from)
		}
	}()
}

// flows returns the source that each destination sees. A flow that does not pass is missing.
func (w *routers) flows() (passed map[string]string, tried int) {
	passed = make(map[string]string)
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, from := range routerNumbers {
		for _, to := range otherRouters(from) {
			for _, port := range []int{openPort, closedPort, translatedPort} {
				tried++
				target := fmt.Sprintf("192.168.%d.2:%d", to, port)
				wg.Go(func() {
					conn, err := w.World().Host(fmt.Sprintf("h%d", from)).Dial(w.t.Context(), "udp", target)
					if err != nil {
						w.t.Error(err)
						return
					}
					defer conn.Close()
					answer := make([]byte, 64)
					_ = conn.SetDeadline(time.Now().Add(time.Second))
					_, _ = conn.Write([]byte("?")) // after an error, no answer comes
					if size, err := conn.Read(answer); err == nil {
						mu.Lock()
						defer mu.Unlock()
						passed[fmt.Sprintf("h%d to %s", from, target)] = string(answer[:size])
					}
				})
			}
		}
	}
	wg.Wait()
	return passed, tried
}

// awaitFlows waits until exactly the flows of want pass. A flow that passes although it is not in mayPass fails at once.
func (w *routers) awaitFlows(want, mayPass map[string]string) (tried int) {
	w.t.Helper()
	testwait.Until(w.t, func() error {
		var got map[string]string
		got, tried = w.flows()
		for flow, source := range got {
			if mayPass[flow] != source {
				w.t.Fatalf("%s passes from %s, unlike with OpenVPN", flow, source)
			}
		}
		if diff := cmp.Diff(want, got); diff != "" {
			return fmt.Errorf("flows (-OpenVPN +now):\n%s", diff)
		}
		return nil
	})
	return tried
}

// awaitCount waits until a number of flows pass, and returns them.
func (w *routers) awaitCount(want int) (flows map[string]string) {
	w.t.Helper()
	testwait.Until(w.t, func() error {
		if flows, _ = w.flows(); len(flows) != want {
			return fmt.Errorf("got %v, want %d flows", flows, want)
		}
		return nil
	})
	return flows
}

// writeTunnel writes the file of the tunnel from router n to peer, with the options that VyOS writes and more.
func (w *routers) writeTunnel(n, peer int, more string) {
	pair := min(n, peer)*10 + max(n, peer)
	text := fmt.Sprintf("verb 3\ndev-type tun\ndev vtun%d\npersist-key\npersist-tun\nproto udp\nlport 11%d\nrport 11%[2]d\nremote %s\n"+
		"disable-dco\nping 10\nping-restart 60\nifconfig 10.255.%[2]d.%[4]d 10.255.%[2]d.%[1]d\n", peer, pair, w.uplink(peer), n)
	mustWrite(w.t, w.Lab, routerName(n), fmt.Sprintf("etc/openvpn/vtun%d.conf", peer), text+more)
}

func tlsOptions(n int, role string) string {
	return fmt.Sprintf("%s\ndh none\nca ca.crt\ncert %d.crt\nkey %[2]d.key\n", role, n)
}

// systemctl stands in for "systemctl VERB --now UNIT...".
func (w *routers) systemctl(n int, verb string, units ...string) {
	w.t.Helper()
	host := routerName(n)
	for _, unit := range units {
		device, isOpenVPN := strings.CutPrefix(unit, "openvpn@")
		switch {
		case isOpenVPN && verb == "enable":
			p, err := w.World().Host(host).Start(context.Background(), "openvpn", "--cd", "/run/netlab/etc/openvpn", "--config", device+".conf")
			w.must(err)
			w.openvpn[host+"/"+device] = p
		case isOpenVPN:
			w.must(w.openvpn[host+"/"+device].Stop(testwait.Context(w.t)))
		case verb == "enable":
			w.must(w.Run(testwait.Context(w.t), host, "--config", "etc/meshd/meshd.yaml"))
		default:
			w.must(w.Stop(testwait.Context(w.t), host))
		}
	}
}

var routerInGuide = regexp.MustCompile(`(vtun|192\.168\.|--site s)[123]\b`)

// follow types the commands of the guide that contain a text, and that come after a heading, on router n.
func (w *routers) follow(n int, heading, text string) {
	w.t.Helper()
	page, err := os.ReadFile("../../docs/migrate-routers.md")
	w.must(err)
	_, section, _ := strings.Cut(string(page), "\n## "+heading)
	section, _, _ = strings.Cut(section, "\n## ")
	numbers := append([]int{n}, otherRouters(n)...) // router n has the part of r1
	typed := 0
	for line := range strings.Lines(section) {
		command, found := strings.CutPrefix(strings.TrimSpace(line), "r1$ ")
		if !found || !strings.Contains(command, text) {
			continue
		}
		typed++
		command = routerInGuide.ReplaceAllStringFunc(command, func(s string) string {
			return s[:len(s)-1] + fmt.Sprint(numbers[s[len(s)-1]-'1'])
		})
		command = strings.ReplaceAll(command, "/etc/", "/run/netlab/etc/")
		if strings.HasPrefix(command, "meshd init") || command == "meshd cleanup" {
			command += " --state " + w.StateDir(routerName(n))
		}
		switch words := strings.Fields(command); words[0] {
		case "systemctl":
			w.systemctl(n, words[1], words[3:]...)
		case "meshd":
			w.shell(n, "%s %s", w.Program(), strings.Join(words[1:], " "))
		default:
			w.shell(n, "%s", command)
		}
	}
	if typed == 0 {
		w.t.Fatalf("the section %q has no command with %q", heading, text)
	}
}

// prepare does the steps before the switch.
func (w *routers) prepare(n int) {
	w.t.Helper()
	if w.founder == 0 {
		w.founder = n
		w.follow(n, "2.", "")
	} else {
		site := meshlab.ReferenceGateways(w.World().Topology())[n-1]
		ticket, err := w.Ticket(testwait.Context(w.t), routerName(w.founder), site)
		w.must(err)
		_, err = w.Join(testwait.Context(w.t), site.Host, ticket)
		w.must(err)
	}
	w.shell(n, "mkdir etc/meshd")
	w.follow(n, "3.", "")
}

// startRouting starts FRR. routing is "ip route" or "ip ospf".
func (w *routers) startRouting(n int, routing string) {
	w.shell(n, "mount -t tmpfs tmpfs /var/tmp; chmod 755 /run; install -d -o frr -g frr /run/frr")
	for _, name := range []string{"zebra", "staticd", "ospfd"} {
		_, err := w.World().Host(routerName(n)).Start(context.Background(), "/usr/lib/frr/"+name, "-P", "0", "-f", "/dev/null")
		w.must(err)
		w.shell(n, "until test -S /run/frr/%s.vty; do sleep 0.1; done", name)
	}
	w.follow(n, "1.", "")
	if routing == "ip ospf" {
		w.shell(n, `vtysh -c configure -c 'router ospf' -c 'ospf router-id 0.0.0.%d' -c 'timers throttle lsa all 100' \
			-c 'timers lsa min-arrival 50' -c 'interface eth1' -c 'ip ospf area 0' -c 'ip ospf passive'`, n)
		for _, peer := range otherRouters(n) {
			w.shell(n, `vtysh -c configure -c 'interface vtun%d' -c 'ip ospf hello-interval 1' -c 'ip ospf dead-interval 6' \
				-c 'ip ospf retransmit-interval 1'`, peer)
		}
	}
	w.follow(n, "Roll back", routing)
}

// awaitInterface waits until a router sends the packets for each other LAN into an interface. An empty name is their tunnel.
func (w *routers) awaitInterface(n int, name string) {
	w.t.Helper()
	for _, peer := range otherRouters(n) {
		want := name
		if name == "" {
			want = fmt.Sprintf("vtun%d", peer)
		}
		mustPrint(w.t, w.Lab, routerName(n), "dev "+want, fmt.Sprintf("ip route get 192.168.%d.2", peer))
	}
}

// cutLine drops all packets between two routers while observe runs.
func (w *routers) cutLine(a, b int, observe func()) {
	w.shell(a, "nft add rule ip site line ip saddr %s drop", w.uplink(b))
	w.shell(b, "nft add rule ip site line ip saddr %s drop", w.uplink(a))
	observe()
	w.shell(a, "nft flush chain ip site line")
	w.shell(b, "nft flush chain ip site line")
}

// migrationResult sums up the histories.
type migrationResult struct {
	passed, flows, inClear int
	gap                    time.Duration
}

// TestRoutersMigrateAndRollBack follows docs/migrate-routers.md, and compares the flows after each step with those of OpenVPN.
func TestRoutersMigrateAndRollBack(t *testing.T) {
	var mu sync.Mutex
	var sum migrationResult
	t.Run("seed", func(t *testing.T) {
		for seed := range *histories {
			t.Run(fmt.Sprint(seed), func(t *testing.T) {
				t.Parallel()
				r := migrateRouters(t, seed)
				mu.Lock()
				defer mu.Unlock()
				sum = migrationResult{sum.passed + r.passed, sum.flows + r.flows, sum.inClear + r.inClear, max(sum.gap, r.gap)}
			})
		}
	})
	fmt.Printf("routers: histories %d/%d, flows alike %d/%[3]d, in clear %d, longest gap %.1f s\n",
		sum.passed, *histories, sum.flows, sum.inClear, sum.gap.Seconds())
}

func migrateRouters(t *testing.T, seed int) (result migrationResult) {
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	routing := []string{"ip route", "ip ospf"}[seed%2]
	usesTLS := seed/2%2 == 1
	order := random.Perm(len(routerNumbers))
	steps := len(order) + 1 - seed/4%(len(order)+1) // the step after the last router moves the traffic to the mesh
	cutAfter := random.IntN(min(steps, len(order)))
	line := otherRouters(1 + random.IntN(len(order)))
	t.Logf("%s, TLS %v, order %v, %d steps, line %v fails after step %d", routing, usesTLS, order, steps, line, cutAfter+1)

	w := newRouters(t)
	for _, n := range routerNumbers {
		for _, peer := range otherRouters(n) {
			options := fmt.Sprintf("secret %d%d.secret\ncipher AES-256-CBC\nauth sha256\n", min(n, peer), max(n, peer))
			if usesTLS {
				options = tlsOptions(n, map[bool]string{true: "tls-server", false: "tls-client"}[n < peer])
			}
			w.writeTunnel(n, peer, options)
		}
		w.follow(n, "Roll back", "enable --now openvpn")
		w.startRouting(n, routing)
	}
	awaitTunnels := func() {
		for _, n := range routerNumbers {
			w.awaitInterface(n, "")
		}
	}
	// Of the six pairs of hosts, each has the open port, half have the closed port, and half have the translated port.
	awaitTunnels()
	plain := w.awaitCount(12)
	// The rules name the tunnels, so they differ on a detour. For a failed line, only the open port is compared.
	detour := maps.Clone(plain)
	maps.DeleteFunc(detour, func(flow, _ string) bool {
		crosses := func(a, b int) bool { return strings.HasPrefix(flow, fmt.Sprintf("h%d to 192.168.%d.", a, b)) }
		isCut := routing == "ip route" && (crosses(line[0], line[1]) || crosses(line[1], line[0]))
		return isCut || !strings.HasSuffix(flow, fmt.Sprintf(":%d", openPort))
	})
	failLine := func() {
		w.cutLine(line[0], line[1], func() {
			testwait.Until(t, func() error {
				got, _ := w.flows()
				maps.DeleteFunc(got, func(flow, _ string) bool { return !strings.HasSuffix(flow, fmt.Sprintf(":%d", openPort)) })
				if diff := cmp.Diff(detour, got); diff != "" {
					return fmt.Errorf("flows without a line (-want +got):\n%s", diff)
				}
				return nil
			})
		})
		awaitTunnels()
	}
	failLine()

	// planned measures the gap that a step on router n causes, and compares the flows afterwards.
	planned := func(name string, n int, step func()) {
		var pulses []*netlab.Pulse
		for _, peer := range otherRouters(n) {
			p, err := w.World().StartPulse(t.Context(), fmt.Sprintf("h%d", n), fmt.Sprintf("h%d", peer), 50*time.Millisecond)
			w.must(err)
			w.must(p.Await(testwait.Context(t)))
			pulses = append(pulses, p)
		}
		step()
		result.flows += w.awaitFlows(plain, plain)
		var gap time.Duration
		for _, p := range pulses {
			w.must(p.Await(testwait.Context(t)))
			gap = max(gap, p.Stop().Gap)
		}
		t.Logf("%s on router %d: gap %.1f s", name, n, gap.Seconds())
		result.gap = max(result.gap, gap)
	}
	onEachRouter := func(heading string) {
		for _, n := range routerNumbers {
			w.follow(n, heading, routing)
		}
	}
	replaced := order[:min(steps, len(order))]
	for i, index := range replaced {
		w.prepare(index + 1)
		planned("switch", index+1, func() { w.follow(index+1, "4.", ""); awaitTunnels() })
		if i == cutAfter {
			failLine()
		}
	}
	if steps > len(order) {
		planned("to the mesh", 1, func() {
			onEachRouter("5.")
			for _, n := range routerNumbers {
				w.awaitInterface(n, "pm0")
			}
		})
		planned("back to the tunnels", 1, func() { onEachRouter("Roll back"); awaitTunnels() })
	}
	for _, index := range slices.Backward(replaced) {
		planned("rollback", index+1, func() {
			w.follow(index+1, "Roll back", "meshd")
			w.follow(index+1, "Roll back", "openvpn")
			awaitTunnels()
		})
	}
	for _, n := range routerNumbers {
		packets, err := w.ResetCounter(t.Context(), routerName(n), "ip site clear")
		w.must(err)
		result.inClear += packets
	}
	if result.inClear > 0 {
		t.Errorf("%d packets have left in clear", result.inClear)
	} else {
		result.passed = 1
	}
	return result
}

// TestRoutersWithAnEndThatPulls replaces each end of a tunnel in the form of pfSense, whose client has "client" and "ifconfig".
func TestRoutersWithAnEndThatPulls(t *testing.T) {
	t.Parallel()
	w := newRouters(t)
	w.writeTunnel(1, 2, tlsOptions(1, "tls-server")+"ping 1\nping-restart 5\n"+
		"route 192.168.2.0 255.255.255.0\npush \"route 192.168.1.0 255.255.255.0\"\n")
	w.writeTunnel(2, 1, tlsOptions(2, "client")+"ping 1\nping-restart 5\n")
	w.systemctl(1, "enable", "openvpn@vtun2")
	w.systemctl(2, "enable", "openvpn@vtun1")
	plain := w.awaitCount(2)
	for n, unit := range map[int]string{1: "vtun2", 2: "vtun1"} {
		w.follow(n, "2.", "")
		w.shell(n, "mkdir etc/meshd; %s openvpn --import etc/openvpn/%s.conf -o etc/meshd/meshd.yaml", w.Program(), unit)
		w.systemctl(n, "disable", "openvpn@"+unit)
		w.systemctl(n, "enable", "meshd")
		w.awaitFlows(plain, plain)
		w.follow(n, "Roll back", "meshd")
		w.systemctl(n, "enable", "openvpn@"+unit)
		w.awaitFlows(plain, plain)
	}
}
