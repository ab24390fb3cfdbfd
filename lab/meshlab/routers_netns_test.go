//go:build integration && routing

package meshlab_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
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

// The ports of each LAN host, and the port that a router translates to openPort for the packets of a tunnel.
const openPort, closedPort, translatedPort = 7, 22, 8080

// placement says where meshd runs at a site. The value is the heading of its section in the guide.
type placement string

const (
	onRouter     placement = "On the router"
	besideRouter placement = "Beside the router"
	inPlace      placement = "In place of OpenVPN"
)

// routers is the world of docs/migrate-routers.md: the routers gw1 to gw3, each with a LAN host and a tunnel to the others.
type routers struct {
	*meshlab.Lab
	t       *testing.T
	placed  map[int]placement          // by site
	openvpn map[string]*netlab.Process // by HOST/INTERFACE
	zebra   map[int]*netlab.Process    // by site
	founder int                        // 0 before the mesh exists
}

var allInPlace = map[int]placement{1: inPlace, 2: inPlace, 3: inPlace}

var routerNumbers = []int{1, 2, 3}

func routerName(n int) string { return fmt.Sprintf("gw%d", n) }

// gateway returns the host that runs meshd at site n.
func (w *routers) gateway(n int) string {
	if w.placed[n] == besideRouter {
		return fmt.Sprintf("g%d", n)
	}
	return routerName(n)
}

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
func newRouters(t *testing.T, lans netlab.Stack, placed map[int]placement) *routers {
	var topology netlab.Topology
	topology.Nets = []netlab.Net{{Name: "underlay", Prefixes: []netip.Prefix{netlab.Underlay4}}}
	for _, n := range routerNumbers {
		hosts := []netlab.SiteHost{{Name: fmt.Sprintf("h%d", n), Number: 2}}
		if placed[n] == besideRouter {
			hosts = append(hosts, netlab.SiteHost{Name: fmt.Sprintf("g%d", n), Number: 3})
		}
		topology.AddSite(netlab.Site{Number: n, LAN: lans, Hosts: hosts})
		topology.Host(routerName(n)).Forward = true
	}
	lab, err := meshlab.Start(t.Context(), topology, meshd)
	w := &routers{Lab: lab, t: t, placed: placed, openvpn: make(map[string]*netlab.Process), zebra: make(map[int]*netlab.Process)}
	w.must(err)
	t.Cleanup(func() {
		if t.Failed() {
			for name, p := range w.openvpn {
				t.Logf("%s:\n%s", name, p.Log())
			}
			for _, n := range routerNumbers {
				routes, _ := lab.World().Host(routerName(n)).Run(context.Background(), "sh", "-c",
					"ip address; ip route; vtysh -c 'show ip ospf interface' -c 'show ip ospf neighbor' -c 'show ip ospf database router' || true")
				t.Logf("%s:\n%s", routerName(n), routes)
				if p := lab.Process(w.gateway(n)); p != nil {
					t.Logf("meshd on %s:\n%s", w.gateway(n), p.Log())
				}
			}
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
		w.must(w.Shell(t.Context(), w.gateway(n), "mkdir -p etc/meshd"))
		w.filter(n)
		w.echo(n, openPort)
		w.echo(n, closedPort)
	}
	return w
}

// filter gives a site its firewall and NAT rules, with their copies for pm0. The router counts the packets of the LANs that
// leave by the uplink, but not the encrypted probes of a gateway for the LAN address of a peer.
func (w *routers) filter(n int) {
	o := otherRouters(n)
	rules := fmt.Sprintf(`nft 'table ip site {
		chain forward { type filter hook forward priority 0;
			iifname { vtun%[1]d, pm0 } ip saddr 192.168.%[1]d.2 udp dport %[4]d drop; }
		chain translate { type nat hook prerouting priority -100;
			iifname { vtun%[2]d, pm0 } ip saddr 192.168.%[2]d.2 udp dport %[5]d dnat to 192.168.%[3]d.2:%[6]d; }
	}'`, o[0], o[1], n, closedPort, translatedPort, openPort)
	w.shell(n, `%s; nft 'table ip site {
		counter clear {}
		set leaks { typeof ip saddr . ip daddr . ip protocol . th sport . th dport; flags dynamic; counter; }
		chain leave { type filter hook postrouting priority 500;
			udp sport 17946 accept; oifname eth0 ip daddr 192.168.0.0/16 counter name clear \
				add @leaks { ip saddr . ip daddr . ip protocol . th sport . th dport }; }
		chain line { type filter hook prerouting priority -300; }
	}'`, rules)
	if w.placed[n] == besideRouter {
		w.must(w.Shell(w.t.Context(), w.gateway(n), rules))
		w.shell(n, `nft 'table ip site {
			chain publish { type nat hook prerouting priority -100; iifname eth0 udp dport 17946 dnat to 192.168.%[1]d.3; }
			chain hide { type nat hook postrouting priority 100; oifname eth0 ip saddr 192.168.%[1]d.3 masquerade; }
		}'`, n)
	}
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

// awaitFlows waits until exactly the flows of want pass.
func (w *routers) awaitFlows(want map[string]string) {
	w.t.Helper()
	testwait.Until(w.t, func() error {
		got, _ := w.flows()
		return compareFlows(want, got)
	})
}

func compareFlows(want, got map[string]string) error {
	if diff := cmp.Diff(want, got); diff != "" {
		return fmt.Errorf("flows (-OpenVPN +now):\n%s", diff)
	}
	return nil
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

func staticKeyOptions(n, peer int) string {
	return fmt.Sprintf("secret %d%d.secret\ncipher AES-256-CBC\nauth sha256\n", min(n, peer), max(n, peer))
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
		case verb == "enable" && w.placed[n] == onRouter:
			w.must(w.Run(testwait.Context(w.t), host))
		case verb == "enable":
			w.must(w.Run(testwait.Context(w.t), w.gateway(n), "--config", "etc/meshd/meshd.yaml"))
		default:
			w.must(w.Stop(testwait.Context(w.t), w.gateway(n)))
		}
	}
}

var (
	siteInGuide    = regexp.MustCompile(`(^[rg]|vtun|192\.168\.|198\.51\.100\.|\bs)[123]\b`)
	commandInGuide = regexp.MustCompile(`^([rg])([123])\$ (.*)`)
	needsState     = regexp.MustCompile(`^meshd (init|ticket|join|cleanup)\b`)
)

// follow types at site n the commands of a section of docs/migrate-routers.md that contain a text.
func (w *routers) follow(n int, heading, text string) {
	w.t.Helper()
	w.typeSection(heading, text, append([]int{n}, otherRouters(n)...), "")
}

func (w *routers) onEachRouter(heading, text string) {
	for _, n := range routerNumbers {
		w.follow(n, heading, text)
	}
}

// typeSection types the commands of a section that contain a text. sites are the sites that have the parts of 1, 2 and 3.
// It returns the output of the last command.
func (w *routers) typeSection(heading, text string, sites []int, input string) (output string) {
	w.t.Helper()
	content, err := os.ReadFile("../../docs/migrate-routers.md")
	w.must(err)
	_, section, _ := strings.Cut(string(content), "## "+heading)
	section, _, _ = strings.Cut(section, "\n#")
	typed := 0
	for line := range strings.Lines(section) {
		if !strings.Contains(line, text) {
			continue
		}
		line = siteInGuide.ReplaceAllStringFunc(strings.TrimSpace(line), func(s string) string {
			before, n := s[:len(s)-1], sites[s[len(s)-1]-'1']
			if before == "198.51.100." {
				return w.uplink(n)
			}
			return fmt.Sprint(before, n)
		})
		if parts := commandInGuide.FindStringSubmatch(line); parts != nil {
			output = w.typeCommand(int(parts[2][0]-'0'), parts[1] == "g", parts[3], input)
			typed++
		}
	}
	if typed == 0 {
		w.t.Fatalf("the section %q of the guide has no command with %q", heading, text)
	}
	return output
}

// typeCommand runs a command on the router or the gateway of site n, and returns its output.
func (w *routers) typeCommand(n int, onGateway bool, command, input string) string {
	w.t.Helper()
	if words := strings.Fields(command); words[0] == "systemctl" {
		w.systemctl(n, words[1], words[3:]...)
		return ""
	}
	host := routerName(n)
	if onGateway {
		host = w.gateway(n)
	}
	command = strings.ReplaceAll(command, "/etc/", "/run/netlab/etc/")
	if needsState.MatchString(command) {
		command += " --state " + w.StateDir(host)
	}
	if args, isMeshd := strings.CutPrefix(command, "meshd "); isMeshd {
		command = w.Program() + " " + args
	}
	var stderr strings.Builder
	cmd := w.World().Host(host).Command(testwait.Context(w.t), "sh", "-ec", command)
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &stderr
	output, err := cmd.Output()
	if err != nil {
		w.t.Fatalf("%s on %s: %v\n%s%s", command, host, err, output, &stderr)
	}
	return string(output)
}

// join makes site n a member, and imports its tunnels if meshd is to run in their place.
func (w *routers) join(n int) {
	w.t.Helper()
	w.enrol(n)
	if w.placed[n] == inPlace {
		w.follow(n, string(inPlace), "meshd.yaml")
	}
}

// enrol makes site n a member.
func (w *routers) enrol(n int) {
	w.t.Helper()
	if w.founder == 0 {
		w.founder = n
		w.follow(n, "3.", "init")
	} else {
		sites := []int{w.founder, n}
		ticket := w.typeSection("3.", "ticket", sites, "")
		w.typeSection("3.", "join", sites, ticket)
	}
}

// start starts meshd at site n.
func (w *routers) start(n int) {
	w.t.Helper()
	text := ""
	if w.placed[n] == inPlace {
		text = "systemctl"
	}
	w.follow(n, string(w.placed[n]), text)
}

// stop undoes start.
func (w *routers) stop(n int) {
	w.t.Helper()
	w.follow(n, "Stop meshd", "g1$")
	if w.placed[n] == inPlace {
		w.follow(n, "Stop meshd", "r1$")
	}
}

// repeatAddresses follows a start or stop in place at site n, while the routers have static routes through the tunnels.
func (w *routers) repeatAddresses(n int) {
	w.t.Helper()
	w.awaitTunnels()
	w.follow(n, "Repeat", "")
}

// awaitAddresses waits until the tunnels that OpenVPN has had on router n have their addresses.
func (w *routers) awaitAddresses(n int) {
	for name := range w.openvpn {
		if device, found := strings.CutPrefix(name, routerName(n)+"/"); found {
			w.shell(n, "until ip address show dev %s | grep -q 'inet '; do sleep 0.1; done", device)
		}
	}
}

// startFRR starts zebra and further daemons on a router. zebra could miss an address that appears during its start.
func (w *routers) startFRR(n int, daemons ...string) {
	w.awaitAddresses(n)
	w.shell(n, "mount -t tmpfs tmpfs /var/tmp; chmod 755 /run; install -d -o frr -g frr /run/frr")
	for _, name := range append([]string{"zebra", "staticd"}, daemons...) {
		p, err := w.World().Host(routerName(n)).Start(context.Background(), "/usr/lib/frr/"+name, "-P", "0", "-f", "/dev/null")
		w.must(err)
		if name == "zebra" {
			w.zebra[n] = p
		}
		w.shell(n, "until test -S /run/frr/%s.vty; do sleep 0.1; done", name)
	}
}

// configure commits lines to FRR on a router.
func (w *routers) configure(n int, lines ...string) {
	w.t.Helper()
	w.shell(n, "vtysh -c configure -c '%s'", strings.Join(lines, "' -c '"))
}

// routePause is the pause after a missing route. Each look starts processes, and OSPF needs seconds.
const routePause = 500 * time.Millisecond

// awaitRoutes waits until each router has a route to each other LAN. The command prints the route to the LAN of a site, and
// want is a text in that route. In both, {N} stands for the number of that site.
func (w *routers) awaitRoutes(command, want string) {
	w.t.Helper()
	w.awaitEachRoute(want, func(n int, site *strings.Replacer) (string, error) {
		return w.World().Host(routerName(n)).Run(w.t.Context(), "sh", "-c", site.Replace(command))
	})
}

// awaitOSPF waits until each router has learnt each other LAN through the direct tunnel.
func (w *routers) awaitOSPF() {
	w.t.Helper()
	w.awaitEachRoute("vtun{N}", func(n int, site *strings.Replacer) (string, error) {
		routes, err := w.askZebra(n, "show ip route ospf")
		_, route, _ := strings.Cut(routes, site.Replace("192.168.{N}.0/24"))
		route, _, _ = strings.Cut(route, "\n")
		return route, err
	})
}

func (w *routers) awaitEachRoute(want string, look func(n int, site *strings.Replacer) (route string, _ error)) {
	w.t.Helper()
	testwait.Until(w.t, func() error {
		for _, n := range routerNumbers {
			for _, peer := range otherRouters(n) {
				site := strings.NewReplacer("{N}", fmt.Sprint(peer))
				if route, err := look(n, site); !strings.Contains(route, site.Replace(want)) {
					time.Sleep(routePause)
					return errors.Join(fmt.Errorf("router %d has %q, want %q", n, route, site.Replace(want)), err)
				}
			}
		}
		return nil
	})
}

// askZebra runs a command as vtysh does, but without the CPU time that each start of vtysh takes.
func (w *routers) askZebra(n int, command string) (string, error) {
	conn, err := net.Dial("unix", fmt.Sprintf("/proc/%d/root/run/frr/zebra.vty", w.zebra[n].Pid()))
	if err != nil {
		return "", err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(testwait.Deadline))
	if _, err := conn.Write([]byte(command + "\x00")); err != nil {
		return "", err
	}
	return bufio.NewReader(conn).ReadString(0)
}

func (w *routers) awaitTunnels() {
	w.t.Helper()
	w.awaitRoutes("ip route get 192.168.{N}.2", "dev vtun{N}")
}

// cutLine drops all packets between two routers while observe runs.
func (w *routers) cutLine(a, b int, observe func()) {
	w.shell(a, "nft add rule ip site line ip saddr %s drop", w.uplink(b))
	w.shell(b, "nft add rule ip site line ip saddr %s drop", w.uplink(a))
	observe()
	w.shell(a, "nft flush chain ip site line")
	w.shell(b, "nft flush chain ip site line")
}

// TestRoutersKeepOSPFv3AndBGP runs OSPFv3 for the IPv6 LANs and BGP for the IPv4 LANs, and replaces the routers in place.
// The line between the routers 1 and 2 fails with no, one, two and three gateways.
func TestRoutersKeepOSPFv3AndBGP(t *testing.T) {
	t.Parallel()
	w := newRouters(t, netlab.DualStack, allInPlace)
	for _, n := range routerNumbers {
		for _, peer := range otherRouters(n) {
			ipv6 := fmt.Sprintf("ifconfig-ipv6 fd99:%[1]d%[2]d::%[3]d/64 fd99:%[1]d%[2]d::%[4]d\n", min(n, peer), max(n, peer), n, peer)
			w.writeTunnel(n, peer, staticKeyOptions(n, peer)+ipv6)
		}
		w.follow(n, "Stop meshd", "r1$")
		w.startFRR(n, "ospf6d", "bgpd")
		bgp := fmt.Sprintf("router bgp 6500%d", n)
		w.configure(n, bgp, fmt.Sprintf("bgp router-id 0.0.0.%d", n), "no bgp ebgp-requires-policy", "timers bgp 2 6",
			"address-family ipv4 unicast", fmt.Sprintf("network 192.168.%d.0/24", n))
		w.configure(n, "router ospf6", fmt.Sprintf("ospf6 router-id 0.0.0.%d", n))
		w.configure(n, "interface eth1", "ipv6 ospf6 area 0", "ipv6 ospf6 passive")
		for _, peer := range otherRouters(n) {
			neighbour := fmt.Sprintf("neighbor 10.255.%d%d.%d ", min(n, peer), max(n, peer), peer)
			w.configure(n, bgp, fmt.Sprintf("%sremote-as 6500%d", neighbour, peer), neighbour+"timers connect 2")
			w.configure(n, fmt.Sprintf("interface vtun%d", peer), "ipv6 ospf6 area 0", "ipv6 ospf6 hello-interval 1", "ipv6 ospf6 dead-interval 6")
		}
	}
	awaitNeighbours := func() {
		w.awaitTunnels()
		w.awaitRoutes("ip route get fd10:0:0:{N}::2", "dev vtun{N}")
	}
	failLine := func() {
		awaitNeighbours()
		w.cutLine(1, 2, func() {
			for _, host := range []string{"192.168.2.2", "fd10:0:0:2::2"} {
				mustPrint(t, w.Lab, "gw1", "dev vtun3", "ip route get "+host)
				mustPrint(t, w.Lab, "h1", " 0% packet loss", "ping -c 1 -W 1 "+host)
			}
		})
		awaitNeighbours()
	}
	failLine()
	for _, n := range []int{1, 3, 2} {
		w.join(n)
		w.onEachRouter("Pin", "'ip route")
		w.start(n)
		w.repeatAddresses(n)
		w.onEachRouter("Pin", "no ip route")
		failLine()
	}
}

func TestRoutersKeepARouteForThePrefixOfTheBlackhole(t *testing.T) {
	t.Parallel()
	w := newRouters(t, netlab.IPv4, allInPlace)
	w.startFRR(1)
	w.configure(1, "ip route 192.168.0.0/16 192.168.1.2")
	w.follow(1, "1.", "")
	mustPrint(t, w.Lab, "gw1", "via 192.168.1.2", "ip route get 192.168.9.9")
	w.configure(1, "no ip route 192.168.0.0/16 192.168.1.2")
	mustPrint(t, w.Lab, "gw1", "blackhole 192.168.0.0/16", "ip route")
}

// TestRoutersWithAnEndThatPulls replaces each end of a tunnel in the form of pfSense, whose client has "client" and "ifconfig".
func TestRoutersWithAnEndThatPulls(t *testing.T) {
	t.Parallel()
	w := newRouters(t, netlab.IPv4, allInPlace)
	w.writeTunnel(1, 2, tlsOptions(1, "tls-server")+"ping 1\nping-restart 5\n"+
		"route 192.168.2.0 255.255.255.0\npush \"route 192.168.1.0 255.255.255.0\"\n")
	w.writeTunnel(2, 1, tlsOptions(2, "client")+"ping 1\nping-restart 5\n")
	w.systemctl(1, "enable", "openvpn@vtun2")
	w.systemctl(2, "enable", "openvpn@vtun1")
	plain := w.awaitCount(2)
	for n, unit := range map[int]string{1: "vtun2", 2: "vtun1"} {
		w.follow(n, "3.", "init")
		w.shell(n, "%s openvpn --import etc/openvpn/%s.conf -o etc/meshd/meshd.yaml", w.Program(), unit)
		w.systemctl(n, "disable", "openvpn@"+unit)
		w.systemctl(n, "enable", "meshd")
		w.awaitFlows(plain)
		w.follow(n, "Stop meshd", "g1$")
		w.systemctl(n, "enable", "openvpn@"+unit)
		w.awaitFlows(plain)
	}
}
