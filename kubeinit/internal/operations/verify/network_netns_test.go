//go:build integration

package verify

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
)

func TestMain(m *testing.M) {
	if slices.Equal(os.Args, agentArgs(os.Args[0])) {
		if err := probe.Serve(context.Background(), os.Stdin, os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	if err := netlab.Elevate(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// Two nodes on both sides of a router that knows the ranges of their pods. No
// interface has an address of these yet.
//
//	a ── 10.1.0.0/24 ── r ── 10.2.0.0/24 ── b
//	10.128.1.0/24                  10.128.2.0/24
func newNodes(t *testing.T, mtu int) *netlab.World {
	t.Helper()
	prefix, addr := netip.MustParsePrefix, netip.MustParseAddr
	route := func(dst, via string) netlab.Route { return netlab.Route{Dst: prefix(dst), Via: addr(via)} }
	return netlabtest.Start(t, netlab.Topology{
		Nets: []netlab.Net{
			{Name: "lan1", Prefixes: []netip.Prefix{prefix("10.1.0.0/24"), prefix("fd01::/64")}},
			{Name: "lan2", Prefixes: []netip.Prefix{prefix("10.2.0.0/24"), prefix("fd02::/64")}},
		},
		Hosts: []netlab.HostSpec{
			{Name: "r", Forward: true, Interfaces: []netlab.Iface{
				{Net: "lan1", Name: "eth1", Addrs: []netip.Prefix{prefix("10.1.0.1/24"), prefix("fd01::1/64")}},
				{Net: "lan2", Name: "eth2", MTU: mtu, Addrs: []netip.Prefix{prefix("10.2.0.1/24"), prefix("fd02::1/64")}},
			}, Routes: []netlab.Route{
				route("10.128.1.0/24", "10.1.0.2"), route("10.128.2.0/24", "10.2.0.2"), route("fd80:1::/64", "fd01::2"), route("fd80:2::/64", "fd02::2"),
			}},
			{Name: "a", Forward: true, Interfaces: []netlab.Iface{{Net: "lan1", Name: "eth0", Addrs: []netip.Prefix{prefix("10.1.0.2/24"), prefix("fd01::2/64")}}},
				Gateways: []netip.Addr{addr("10.1.0.1"), addr("fd01::1")}},
			{Name: "b", Forward: true, Interfaces: []netlab.Iface{{Net: "lan2", Name: "eth0", Addrs: []netip.Prefix{prefix("10.2.0.2/24"), prefix("fd02::2/64")}}},
				Gateways: []netip.Addr{addr("10.2.0.1"), addr("fd02::1")}},
		},
	})
}

// labHost runs a coprocess in a network namespace.
type labHost struct {
	host.Host
	name string
	w    *netlab.World
}

func (l labHost) Name() string { return l.name }

func (l labHost) Run(ctx context.Context, c host.Command) (host.Output, error) {
	cmd := l.w.Host(l.name).Command(context.WithoutCancel(ctx), c.Args[0], c.Args[1:]...) // it must exit when its input ends
	r, w := io.Pipe()
	cmd.Stdin, cmd.Stdout, cmd.Stderr = c.Stdin, w, w
	go func() { w.CloseWithError(cmd.Run()) }() // ends with the command
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		c.Output(lines.Text())
	}
	return host.Output{}, lines.Err()
}

func ownProgram(string) string { return os.Args[0] }

// families are the addresses of the bridges of a and b.
var families = map[string][2]string{"IPv4": {"10.128.1.1", "10.128.2.1"}, "IPv6": {"fd80:1::1", "fd80:2::1"}}

// checkPods runs the check of the pod network between a and b.
func checkPods(t *testing.T, w *netlab.World, family string, mtu int) error {
	p := &podCheck{
		api: kube.NewClient(kubetest.Planes(kubetest.NewPlane(t, "master01"))), program: ownProgram, mtu: mtu,
		inv: &inventory.Inventory{Sites: []inventory.Site{{Name: "s"}}}, hosts: map[string]host.Host{}, bridges: map[string]netip.Addr{},
	}
	for i, name := range []string{"a", "b"} {
		p.inv.Hosts = append(p.inv.Hosts, inventory.Host{Name: name, Site: "s", Roles: []inventory.Role{inventory.Worker}})
		p.hosts[name], p.bridges[name] = labHost{name: name, w: w}, netip.MustParseAddr(families[family][i])
	}
	return p.run(t.Context(), nil)
}

func mustRun(t *testing.T, w *netlab.World, name, script string) {
	t.Helper()
	if out, err := w.Host(name).Run(t.Context(), "sh", "-ec", script); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

func TestPodNetworkCheck(t *testing.T) {
	const bridge = "ip link add pmpods0 type bridge; ip addr add 10.128.1.1/24 dev pmpods0; ip addr add fd80:1::1/64 dev pmpods0; ip link set pmpods0 up"
	nft := func(hook, rule string) string {
		return "nft 'add table inet t; add chain inet t c { type " + hook + "; }; add rule inet t c " + rule + "'"
	}
	for name, tt := range map[string]struct {
		pathMTU, size int
		on, script    string
		a, b          string // the errors of the nodes
	}{
		"no bridge":            {size: 1500},
		"bridge":               {size: 1420, on: "a", script: bridge},
		"input firewall":       {size: 1420, on: "a", script: bridge + "; " + nft("filter hook input priority 0", "udp dport 7443 drop")},
		"loss":                 {size: 1420, on: "r", script: nft("filter hook forward priority 0", "udp dport 7443 numgen inc mod 5 0 drop")},
		"exactly the path MTU": {pathMTU: 1400, size: 1400},
		"above the path MTU":   {pathMTU: 1400, size: 1401, a: "short packets are answered, and none of 1401 bytes", b: "short packets are answered, and none of 1401 bytes"},
		"above the link's MTU": {size: 1501, a: "1501 bytes cannot be sent: message too long", b: "1501 bytes cannot be sent: message too long"},
		"no route to b":        {size: 1420, on: "r", script: "ip route del 10.128.2.0/24; ip route del fd80:2::/64", a: "no packet reaches the peer", b: "packets reach the peer, but no reply arrives"},
		"NAT":                  {size: 1420, on: "r", script: nft("nat hook postrouting priority 100", "udp dport 7443 masquerade random"), a: "a NAT changes the source address", b: "a NAT changes the source address"},
		"blackhole route":      {size: 1420, on: "a", script: "ip route add blackhole 10.128.1.0/24; ip route add blackhole fd80:1::/64"},
	} {
		for family := range families {
			t.Run(name+"/"+family, func(t *testing.T) {
				t.Parallel()
				w := newNodes(t, tt.pathMTU)
				if tt.on != "" {
					mustRun(t, w, tt.on, tt.script)
				}
				err := checkPods(t, w, family, tt.size)
				if (err == nil) != (tt.a+tt.b == "") {
					t.Fatalf("got %v, want %q and %q", err, tt.a, tt.b)
				}
				for node, want := range map[string]string{"a": tt.a, "b": tt.b} {
					if want != "" && !regexp.MustCompile("node "+node+": pod traffic to .*"+want).MatchString(err.Error()) {
						t.Errorf("got %v, want %q for node %s", err, want, node)
					}
				}
			})
		}
	}
}

// status takes no lock, so two runs can overlap.
func TestTwoPodNetworkChecksAtOnce(t *testing.T) {
	t.Parallel()
	w := newNodes(t, 0)
	var wg sync.WaitGroup
	for _, family := range []string{"IPv4", "IPv4", "IPv6", "IPv6"} {
		wg.Go(func() {
			if err := checkPods(t, w, family, 1420); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
}

// serveDNS answers queries over UDP: for an A record with the address of the API, and all others with a response code.
func serveDNS(t *testing.T, h *netlab.Host, api netip.Addr, others dnsmessage.RCode) {
	var c net.PacketConn
	if err := h.Do(func() (err error) { c, err = net.ListenPacket("udp4", ":53"); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	go func() { // ends with c
		for b := make([]byte, 512); ; {
			n, from, err := c.ReadFrom(b)
			var m dnsmessage.Message
			if err != nil || m.Unpack(b[:n]) != nil {
				return
			}
			m.Response, m.RCode = true, others
			if q := m.Questions[0]; q.Type == dnsmessage.TypeA {
				m.RCode = dnsmessage.RCodeSuccess
				m.Answers = []dnsmessage.Resource{{Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class}, Body: &dnsmessage.AResource{A: api.As4()}}}
			}
			reply, _ := m.Pack()
			c.WriteTo(reply, from) //nolint:errcheck // the client repeats its query
		}
	}()
}

// The router is the resolver of a, and b stands for a CoreDNS that does not reach that resolver.
func TestServiceCheckFindsBrokenUpstreamDNS(t *testing.T) {
	t.Parallel()
	w := newNodes(t, 0)
	s, _ := newServiceCheck(t)
	s.program, s.job.DNS, s.job.API = ownProgram, netip.MustParseAddrPort("10.2.0.2:53"), netip.MustParseAddrPort("10.2.0.2:443")
	s.job.CAFile, s.job.ResolvConfs = "/no/ca.crt", []string{"/no/resolv.conf", filepath.Join(t.TempDir(), "resolv.conf")}
	if err := os.WriteFile(s.job.ResolvConfs[1], []byte("nameserver 10.1.0.1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	serveDNS(t, w.Host("b"), s.job.API.Addr(), dnsmessage.RCodeServerFailure)
	if got := printed(s.run(t.Context(), labHost{name: "a", w: w})); strings.Contains(got, "upstream") || strings.Contains(got, "over UDP") || !strings.Contains(got, "over TCP") {
		t.Errorf("without a resolver: %s", got)
	}
	serveDNS(t, w.Host("r"), s.job.API.Addr(), dnsmessage.RCodeSuccess)
	if got := printed(s.run(t.Context(), labHost{name: "a", w: w})); !strings.Contains(got, "node a: upstream DNS: the node's resolver 10.1.0.1 answers") {
		t.Errorf("with a resolver: %s", got)
	}
}
