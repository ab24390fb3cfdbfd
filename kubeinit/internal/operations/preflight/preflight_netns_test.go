//go:build integration

package preflight

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/exectest"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/firewall"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/preflighttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
)

// agentEnv makes this program an agent.
const agentEnv = "PREFLIGHT_TEST_AGENT"

func TestMain(m *testing.M) {
	if os.Getenv(agentEnv) != "" {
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

// labHost is a host of the laboratory, on which the agent is a process of its own.
type labHost struct {
	testHost
	h    *netlab.Host
	path string // before PATH
	real bool   // facts are read, not given
}

func (l *labHost) Run(ctx context.Context, c host.Command) (host.Output, error) {
	if c.Args[0] == "sh" && !l.real && !slices.Contains(c.Args, "kubeinit-listen") {
		return l.testHost.Run(ctx, c)
	}
	args := c.Args
	if args[0] == agentCommand[0] {
		args = []string{os.Args[0]}
	}
	cmd := l.h.Command(ctx, args[0], args[1:]...)
	cmd.Env = append(os.Environ(), agentEnv+"=1")
	if l.path != "" {
		cmd.Env = append(cmd.Env, "PATH="+l.path+":"+os.Getenv("PATH"))
	}
	in, err := cmd.StdinPipe()
	if err != nil {
		return host.Output{}, err
	}
	r, w := io.Pipe()
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = w, &stderr
	if c.Output == nil {
		cmd.Stdout = &stdout
	}
	if err := cmd.Start(); err != nil {
		return host.Output{}, err
	}
	go func() { // ends with the command, or with its input
		if c.Stdin != nil {
			io.Copy(in, c.Stdin) //nolint:errcheck // the command may have ended
		}
		in.Close()
	}()
	done := make(chan struct{})
	go func() { // ends when w is closed
		defer close(done)
		lines(r, c.Output)
	}()
	err = cmd.Wait()
	w.Close()
	<-done
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%w: %s", &host.ExitError{Code: exit.ExitCode()}, stderr.String())
	}
	return host.Output{Stdout: stdout.String()}, err
}

// The laboratory of these tests:
//
//	m1 10.1.0.11 ─┐                        ┌─ w1 10.2.0.21
//	m2 10.1.0.12 ─┼─ 10.1.0.1  r  10.2.0.1 ┤
//	m3 10.1.0.13 ─┘                        └─ w2 10.2.0.22
//	site s1                                   site s2
type lab struct {
	t     *testing.T
	w     *netlab.World
	inv   *inventory.Inventory
	hosts map[string]host.Host
	o     Options
}

func newLab(t *testing.T) *lab {
	t.Helper()
	prefix, addr := netip.MustParsePrefix, netip.MustParseAddr
	inv := &inventory.Inventory{
		Cluster: inventory.Cluster{
			Name: "test", Version: "1.37", Source: inventory.SourcePreinstalled,
			PodSupernet: prefix("10.128.0.0/14"), ServiceSubnet: prefix("10.96.0.0/16"),
		},
		Sites: []inventory.Site{
			{Name: "s1", Prefixes: []netip.Prefix{prefix("10.1.0.0/24")}, Mesh: inventory.MeshNone},
			{Name: "s2", Prefixes: []netip.Prefix{prefix("10.2.0.0/24")}, Mesh: inventory.MeshNone},
		},
	}
	topology := netlab.Topology{Nets: []netlab.Net{
		{Name: "lan1", Prefixes: []netip.Prefix{prefix("10.1.0.0/24")}}, {Name: "lan2", Prefixes: []netip.Prefix{prefix("10.2.0.0/24")}},
	}}
	topology.Hosts = append(topology.Hosts, netlab.HostSpec{Name: "r", Forward: true, Interfaces: []netlab.Iface{
		{Net: "lan1", Name: "eth1", Addrs: []netip.Prefix{prefix("10.1.0.1/24")}}, {Net: "lan2", Name: "eth2", Addrs: []netip.Prefix{prefix("10.2.0.1/24")}},
	}})
	for _, h := range []inventory.Host{
		{Name: "m1", Site: "s1", NodeIP: addr("10.1.0.11"), Roles: []inventory.Role{inventory.ControlPlane}},
		{Name: "m2", Site: "s1", NodeIP: addr("10.1.0.12"), Roles: []inventory.Role{inventory.ControlPlane}},
		{Name: "m3", Site: "s1", NodeIP: addr("10.1.0.13"), Roles: []inventory.Role{inventory.ControlPlane}},
		{Name: "w1", Site: "s2", NodeIP: addr("10.2.0.21"), Roles: []inventory.Role{inventory.Worker}},
		{Name: "w2", Site: "s2", NodeIP: addr("10.2.0.22"), Roles: []inventory.Role{inventory.Worker}},
	} {
		inv.Hosts = append(inv.Hosts, h)
		lan, router := "lan1", addr("10.1.0.1")
		if h.Site == "s2" {
			lan, router = "lan2", addr("10.2.0.1")
		}
		topology.Hosts = append(topology.Hosts, netlab.HostSpec{Name: h.Name, Gateways: []netip.Addr{router}, Interfaces: []netlab.Iface{
			{Net: lan, Name: "eth0", Addrs: []netip.Prefix{netip.PrefixFrom(h.NodeIP, 24)}},
		}})
	}
	l := &lab{t: t, w: netlabtest.Start(t, topology), inv: inv, hosts: make(map[string]host.Host)}
	for i := range inv.Hosts {
		h := &inv.Hosts[i]
		l.hosts[h.Name] = &labHost{testHost: testHost{name: h.Name, facts: preflighttest.CleanFacts(h)}, h: l.w.Host(h.Name)}
	}
	l.o = Options{Agent: func(string) []string { return agentCommand }, FsyncDir: t.TempDir(), ConnectWait: 8 * time.Second}
	// The forwarders of a laboratory on a busy machine hold packets for seconds; late is not lost.
	l.o.Linger, l.o.Timeout = 8*time.Second, testwait.Deadline
	l.o.PerHost = len(inv.Hosts) - 1 // all pairs at once, so that their timeouts overlap
	return l
}

// expectTimeouts shortens the waits for a test that blocks packets and uses no forwarder.
func (l *lab) expectTimeouts() { l.o.Linger, l.o.ConnectWait = 4*time.Second, 4*time.Second }

// toIPv6 gives hosts and router addresses of IPv6 and the inventory those as nodeIP.
func (l *lab) toIPv6() {
	l.t.Helper()
	for i := range l.inv.Hosts {
		h := &l.inv.Hosts[i]
		b := h.NodeIP.As4()
		h.NodeIP = netip.MustParseAddr(fmt.Sprintf("fd00:%d::%d", b[1], b[3]))
		l.run(h.Name, "ip", "address", "add", h.NodeIP.String()+"/64", "dev", "eth0", "nodad")
		gathered := strings.Replace(preflighttest.CleanFacts(h), "route\tdefault via 198.51.100.1 dev eth0 proto static\n", "route6\tdefault via fd00::1 dev eth0 proto static\n", 1)
		l.hosts[h.Name].(*labHost).facts = strings.Replace(gathered, " inet "+h.NodeIP.String()+"/24 brd 10.0.0.255", " inet6 "+h.NodeIP.String()+"/64", 1)
	}
	for _, n := range []string{"1", "2"} {
		l.run("r", "ip", "address", "add", "fd00:"+n+"::1/64", "dev", "eth"+n, "nodad")
	}
	l.run("r", "sysctl", "-qw", "net.ipv6.conf.all.forwarding=1")
	for i := range l.inv.Hosts {
		h := &l.inv.Hosts[i]
		l.run(h.Name, "ip", "-6", "route", "add", "default", "via", "fd00:"+strings.TrimPrefix(h.Site, "s")+"::1")
	}
}

func (l *lab) link(host string, out, in netlab.Link) {
	l.t.Helper()
	if err := l.w.Host(host).SetLink(l.t.Context(), "eth0", out, in); err != nil {
		l.t.Fatal(err)
	}
}

// run runs a command on a host.
func (l *lab) run(host string, args ...string) {
	l.t.Helper()
	if _, err := l.w.Host(host).Run(l.t.Context(), args[0], args[1:]...); err != nil {
		l.t.Fatal(err)
	}
}

// check measures and returns the findings that are not about slow disks or a busy machine.
func (l *lab) check() (Report, []Finding) {
	l.t.Helper()
	r := mustRunAll(l.t, l.inv, l.hosts, l.o)
	for _, h := range r.Hosts {
		if h.Error != "" || h.AgentError != "" || h.FactsError != "" {
			l.t.Fatalf("host %s: %s %s", h.Name, h.Error, h.FactsError)
		}
	}
	findings := slices.DeleteFunc(Findings(&r, l.inv), func(f Finding) bool {
		return f.ID == check.FsyncSlow || f.ID == check.EtcdRTTHigh && !testwait.Timing()
	})
	return r, findings
}

// want compares the kinds and hosts of findings: "kind: host host".
func (l *lab) want(findings []Finding, want ...string) {
	l.t.Helper()
	var got []string
	for _, f := range findings {
		got = append(got, f.ID.String()+": "+strings.Join(f.Hosts, " "))
		l.t.Logf("%s: %s; fix: %s", f.Severity, f.Text, f.Fix)
	}
	if !slices.Equal(got, want) {
		l.t.Errorf("got findings %q, want %q", got, want)
	}
}

func TestCleanLaboratoryHasNoFindings(t *testing.T) {
	t.Parallel()
	testwait.Timed(t)
	l := newLab(t)
	netlabtest.Snapshots(t, l.w, "m1", "m2", "m3", "w1", "w2")
	r, findings := l.check()
	l.want(findings)
	for _, p := range r.Pairs {
		hops := 0
		if l.inv.Host(p.From).Site != l.inv.Host(p.To).Site {
			hops = 1
		}
		testwait.Minimum(t, "replies of "+p.To+" to "+p.From, p.Answered, 196)
		if p.Hops != hops || p.MTU != 1500 || p.Assumed != 1500 || p.Link != 1500 || p.SeenAs != l.inv.Host(p.From).NodeIP {
			t.Errorf("%+v", p)
		}
	}
	t.Logf("5 hosts in %v", r.Took)
}

// The tolerances of round trips: kernels stamp arrivals, so a busy machine is late
// only with what its forwarders do.
const (
	early = 300 * time.Microsecond
	late  = 8 * time.Millisecond
)

func TestMeasuresWhatLinksDo(t *testing.T) {
	t.Parallel()
	testwait.Timed(t)
	l := newLab(t)
	l.o.Probes = 600
	l.link("m1", netlab.Link{Delay: 20 * time.Millisecond}, netlab.Link{Delay: 35 * time.Millisecond})
	l.link("m3", netlab.Link{Loss: 0.2}, netlab.Link{})
	l.link("w1", netlab.Link{MTU: 1300}, netlab.Link{})
	l.link("w2", netlab.Link{Reorder: 0.5}, netlab.Link{})
	r, findings := l.check()
	for _, other := range []string{"m2", "w1"} {
		p := r.Pair("m1", other)
		t.Logf("m1 and %s: %+v, clocks %v ± %v", other, *p.RTT, *p.Offset, p.OffsetError)
		testwait.Budget(t, "round trip to "+other, p.RTT.Min, 55*time.Millisecond+late)
		if p.RTT.Min < 55*time.Millisecond-early {
			t.Errorf("round trip %+v, want 55ms", p.RTT)
		}
		// One direction takes 15 ms longer, which looks like a clock offset of half that time.
		testwait.Minimum(t, "clock offset of "+other, p.Offset.Abs(), 3*time.Millisecond)
		if p.Offset.Abs() > p.OffsetError {
			t.Errorf("clocks differ by %v ± %v", *p.Offset, p.OffsetError)
		}
	}
	for _, other := range []string{"m1", "m2", "w1"} {
		lossy, clean := r.Pair("m3", other), r.Pair(other, "m3")
		loss, _ := lossy.Loss()
		sigma := math.Sqrt(0.2 * 0.8 / float64(lossy.Sent))
		if math.Abs(loss-0.2) > 5*sigma {
			t.Errorf("m3 to %s: loss %.3f of %d, want 0.2", other, loss, lossy.Sent)
		}
		back, _ := clean.Loss()
		testwait.Budget(t, "loss from "+other+" to m3", back, 0.01)
	}
	for _, other := range []string{"m1", "m2", "w2"} {
		p, back := r.Pair("w1", other), r.Pair(other, "w1")
		if p.MTU != 1300 || p.Assumed != 1500 || back.MTU != 1500 {
			t.Errorf("w1 to %s: MTU %d, assumed %d, back %d, want 1300, 1500, 1500", other, p.MTU, p.Assumed, back.MTU)
		}
	}
	for _, other := range []string{"m1", "m2"} {
		p, back := r.Pair("w2", other), r.Pair(other, "w2")
		share := float64(p.Reordered) / float64(p.Received)
		if share < 0.1 || share > 0.7 || float64(back.Reordered) > 0.02*float64(back.Received) {
			t.Errorf("w2 to %s: %d of %d late, back %d of %d", other, p.Reordered, p.Received, back.Reordered, back.Received)
		}
	}
	l.want(slices.DeleteFunc(findings, func(f Finding) bool { return f.ID == check.EtcdRTTHigh }), "loss-one-way: m3", "mtu-one-way: w1",
		"reordering: w2")
}

// The router misses two answers of m3, and so has no hardware address for it until the third second.
func TestSlowStartOfAPathIsNotLoss(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.o.Probes, l.o.Linger = 600, 4*time.Second // more than a kernel keeps for a neighbour
	router, err := l.w.Host("r").Run(t.Context(), "cat", "/sys/class/net/eth1/address")
	if err != nil {
		t.Fatal(err)
	}
	l.run("m3", "ip", "neighbour", "add", "10.1.0.1", "lladdr", strings.TrimSpace(router), "dev", "eth0")
	l.run("r", "nft", "add table netdev t; add chain netdev t i { type filter hook ingress device eth1 priority 0; }; "+
		"add rule netdev t i arp operation reply arp saddr ip 10.1.0.13 numgen inc mod 1000 < 2 drop")
	r, findings := l.check()
	l.want(findings)
	for _, other := range []string{"w1", "w2"} {
		if p := r.Pair(other, "m3"); p.Sent != l.o.Probes || p.Received != p.Sent {
			t.Errorf("%s to m3: %d of %d arrive", other, p.Received, p.Sent)
		}
	}
}

func TestRouterThatSendsICMPIsNotABlackHole(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.run("r", "ip", "route", "replace", "10.2.0.0/24", "dev", "eth2", "mtu", "lock", "1420")
	for range 2 { // then the hosts know it
		r, findings := l.check()
		l.want(findings)
		if p := r.Pair("m1", "w1"); p.MTU != 1420 || p.Assumed != 1420 || p.Link != 1500 {
			t.Errorf("MTU %d, assumed %d, link %d, want 1420, 1420, 1500", p.MTU, p.Assumed, p.Link)
		}
	}
	// Who knows what a router has said waits for no answer, but a hole below it is found all the same.
	l.run("r", "nft", "add table ip t; add chain ip t f { type filter hook forward priority 0; }; add rule ip t f ip saddr 10.1.0.0/24 ip length > 1380 drop")
	_, findings := l.check()
	l.want(findings, "mtu-one-way: m1 m2 m3 w1 w2")
}

// The first long packet of w1 begins an outage of 3 s, which outlasts the search for a limit.
func TestOutageDuringTheSearchIsNotABlackHole(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.run("r", "nft", "add table ip t; add chain ip t f { type filter hook forward priority 0; }; "+
		"add set ip t down { type ipv4_addr; flags dynamic, timeout; timeout 3s; }; add set ip t done { type ipv4_addr; flags dynamic; }; "+
		"add rule ip t f ip saddr 10.2.0.21 ip length 1500 ip daddr != @done add @done { ip daddr } add @down { ip daddr }; "+
		"add rule ip t f ip saddr 10.2.0.21 ip daddr @down meta l4proto udp drop")
	_, findings := l.check()
	l.want(findings)
}

func TestIPv6IsMeasuredToo(t *testing.T) {
	t.Parallel()
	testwait.Timed(t)
	l := newLab(t)
	l.toIPv6()
	l.link("w1", netlab.Link{MTU: 1400}, netlab.Link{Delay: 10 * time.Millisecond})
	r, findings := l.check()
	l.want(findings, "mtu-one-way: w1")
	p, back := r.Pair("m1", "w1"), r.Pair("w1", "m1")
	if p.Hops != 1 || back.Hops != 1 || p.MTU != 1500 || back.MTU != 1400 || p.SeenAs != l.inv.Host("m1").NodeIP {
		t.Errorf("%+v, back %+v", p, back)
	}
	testwait.Budget(t, "round trip", p.RTT.P50, 10*time.Millisecond+late)
	if p.RTT.P50 < 10*time.Millisecond-early {
		t.Errorf("round trip %+v, want 10ms", p.RTT)
	}
	if c := p.Ports; len(c) != 1 || c[0].State != probe.PortOpen || c[0].SeenAs != l.inv.Host("m1").NodeIP {
		t.Errorf("ports %+v", c)
	}
}

func TestBlackHoleBetweenSites(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.run("r", "nft", "add table ip t; add chain ip t f { type filter hook forward priority 0; }; add rule ip t f ip length > 1380 drop")
	_, findings := l.check()
	l.want(findings, "mtu-black-hole: m1 m2 m3 w1 w2")
	if len(findings) == 1 && !strings.Contains(findings[0].Text, "between site s1 and site s2") {
		t.Error(findings[0].Text)
	}
}

func TestSiteThatIsCutOffIsOneFinding(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.expectTimeouts()
	l.run("r", "nft", "add table ip t; add chain ip t f { type filter hook forward priority 0; policy drop; }")
	_, findings := l.check()
	l.want(findings, "path-missing: m1 m2 m3 w1 w2")
}

func TestOneWayBlockIsNamedWithItsDirection(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.expectTimeouts()
	l.run("r", "nft", "add table ip t; add chain ip t f { type filter hook forward priority 0; }; add rule ip t f ip daddr 10.2.0.21 drop")
	r, findings := l.check()
	if p, back := r.Pair("m1", "w1"), r.Pair("w1", "m1"); !allLost(p) || back.Received != back.Sent || back.Sent != backProbes {
		t.Errorf("to w1: %+v\nfrom w1: %+v", p, back)
	}
	l.want(findings, "loss-one-way: w1")
}

func TestFirewallsOfHosts(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.expectTimeouts()
	table := "add table inet t; add chain inet t i { type filter hook input priority 0; }; "
	l.run("m1", "nft", table+"add rule inet t i tcp dport 6443 drop")
	l.run("m2", "nft", table+"add rule inet t i tcp dport 2380 reject with tcp reset")
	l.run("m3", "nft", table+"add rule inet t i udp dport 7443 ip saddr 10.2.0.0/24 drop")
	l.run("w1", "nft", table+"add rule inet t i tcp dport 10250 reject with icmpx admin-prohibited")
	_, findings := l.check()
	l.want(findings, "port-filtered: m1", "port-refused: m2", "port-unreachable: w1", "probe-filtered: m3")
}

// kubeadm upgrade outlives a killed run, and restarts etcd while the next run checks the ports.
func TestServiceThatStopsIsNoFirewall(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.run("m3", "nft", "add table inet t; add chain inet t i { type filter hook input priority 0; }; add rule inet t i tcp dport 2380 reject with tcp reset")
	for _, name := range []string{"m2", "m3"} {
		etcd, err := l.w.Host(name).Listen(t.Context(), "tcp", netip.AddrPortFrom(l.inv.Host(name).NodeIP, 2380).String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { etcd.Close() })
		if name == "m2" {
			l.o.PerHost, l.o.Progress = 1, func(int, int) { etcd.Close() } // m2 has two peers, so one connects later
		}
	}
	_, findings := l.check()
	l.want(slices.DeleteFunc(slices.Clone(findings), func(f Finding) bool { return f.ID == check.PortInUse || f.ID == check.PairUnmeasured }),
		"port-refused: m3")
	if !slices.ContainsFunc(findings, func(f Finding) bool {
		return f.ID == check.PairUnmeasured && strings.Contains(f.Text, "m2: the service on TCP port 2380")
	}) {
		t.Errorf("no finding says that the port was not checked: %s", mustJSON(t, findings))
	}
}

func TestFirewallRulesAreEnough(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.expectTimeouts()
	for _, h := range l.inv.Hosts {
		l.run(h.Name, "nft", "add table inet filter; add chain inet filter input { type filter hook input priority filter; policy drop; }")
	}
	_, findings := l.check()
	if len(findings) != 1 || findings[0].ID != check.PathMissing || !strings.Contains(findings[0].Text, "between all hosts") {
		t.Errorf("closed hosts: %s", mustJSON(t, findings))
	}
	text, err := firewall.Render(l.inv, firewall.NFT)
	if err != nil {
		t.Fatal(err)
	}
	for i, section := range strings.Split(text, "\n\n")[1:] {
		h := l.inv.Hosts[i]
		if !strings.HasPrefix(section, "# "+h.Name+" ") {
			t.Fatalf("section of %s is %q", h.Name, section)
		}
		l.run(h.Name, "nft", section)
	}
	_, findings = l.check()
	l.want(findings)
}

func TestNATBetweenSites(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.run("r", "nft", "add table ip t; add chain ip t p { type nat hook postrouting priority srcnat; }; add rule ip t p ip saddr 10.2.0.0/24 oifname eth1 masquerade")
	r, findings := l.check()
	if p := r.Pair("w1", "m1"); len(p.Ports) == 0 || p.Ports[0].SeenAs != netip.MustParseAddr("10.1.0.1") {
		t.Errorf("w1 to m1: %+v", p)
	}
	l.want(findings, "source-rewritten: m1 m2 m3 w1 w2")
}

func TestAsymmetricRoutes(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.run("r", "nft", "add table ip t; add chain ip t f { type filter hook forward priority 0; }; add rule ip t f ip saddr 10.2.0.0/24 ip ttl set 60")
	_, findings := l.check()
	l.want(findings, "route-asymmetric: m1 m2 m3 w1 w2")
}

func TestClockThatIsAhead(t *testing.T) {
	t.Parallel()
	testwait.Timed(t)
	l := newLab(t)
	dir := t.TempDir()
	script := "#!/bin/sh\nexec /bin/date -d '+5 seconds' \"$@\"\n"
	if err := exectest.WriteFile(filepath.Join(dir, "date"), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	l.hosts["w1"].(*labHost).path = dir
	r, findings := l.check()
	l.want(findings, "clock-skew: w1")
	for _, other := range []string{"m1", "w2"} {
		p := r.Pair(other, "w1")
		testwait.Budget(t, "error of the offset from "+other, (*p.Offset - 5*time.Second).Abs(), 500*time.Millisecond)
		if *p.Offset <= 0 {
			t.Errorf("%s sees w1 %v ahead, want 5s", other, *p.Offset)
		}
	}
}

func TestTwoMachinesWithOneAddress(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.expectTimeouts()
	l.run("m3", "ip", "address", "add", "10.1.0.12/32", "dev", "eth0")
	r := mustRunAll(t, l.inv, l.hosts, l.o)
	findings := Findings(&r, l.inv)
	at := slices.IndexFunc(findings, func(f Finding) bool { return f.ID == check.AddressDuplicate })
	if at < 0 || !slices.Equal(findings[at].Hosts, []string{"m2"}) {
		t.Errorf("findings %s", mustJSON(t, findings))
	}
}

func TestFactsOfARealHost(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.run("m1", "nft", "add table ip docker; add chain ip docker FORWARD { type filter hook forward priority 0; policy drop; }")
	l.run("m1", "ip", "route", "del", "default")
	l.run("m1", "ip", "route", "add", "10.129.0.0/16", "dev", "eth0")
	listener, err := l.w.Host("m1").Listen(t.Context(), "tcp", "0.0.0.0:10250")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	h := l.hosts["m1"].(*labHost)
	h.real = true
	f, err := facts.Gather(t.Context(), h)
	if err != nil {
		t.Fatal(err)
	}
	if f.Hostname != "m1" || f.CPUs < 1 || f.Memory < 1<<20 || f.Kernel == "" || f.DiskFree == 0 || f.PID1 == "" || len(f.Modules) != 5 {
		t.Errorf("facts %s", mustJSON(t, f))
	}
	if nodeMAC(l.inv.Host("m1"), f) == "" {
		t.Errorf("no hardware address: %v, %v", f.Addresses, f.MACs)
	}
	if !slices.Contains(f.ForwardDrops, facts.Chain{Family: "ip", Table: "docker", Chain: "FORWARD"}) {
		t.Errorf("chains %v", f.ForwardDrops)
	}
	r := mustRunAll(t, l.inv, l.hosts, l.o)
	var ids []string
	for _, fault := range Findings(&r, l.inv) {
		if slices.Equal(fault.Hosts, []string{"m1"}) {
			ids = append(ids, fault.ID.String())
		}
	}
	for _, want := range []string{"port-in-use", "route-default-missing", "range-overlap", "firewall-forward-drop"} {
		if !slices.Contains(ids, want) {
			t.Errorf("findings %v of m1 lack %s", ids, want)
		}
	}
	if !slices.Contains(r.Host("m1").Agent.Busy, 10250) {
		t.Errorf("agent %+v", r.Host("m1").Agent)
	}
	// A service that is there counts as open, without a hello.
	if c := r.Pair("m2", "m1").Ports; portState(r.Pair("m2", "m1"), 10250) != probe.PortOpen {
		t.Errorf("ports %+v", c)
	}
}

// The test is not parallel: its agents run in this process, and would starve the forwarders of the laboratories.
func TestFiftyHosts(t *testing.T) {
	testwait.Timed(t)
	inv, hosts := loopback(50, 5)
	o := testOptions(t)
	o.Probes = 5
	if testwait.Timing() {
		o = Options{Agent: o.Agent, FsyncDir: o.FsyncDir, Timeout: o.Timeout} // the packet rate of kubeinit check
	}
	r := mustRunAll(t, inv, hosts, o)
	if len(r.Pairs) != 2450 {
		t.Fatalf("%d pairs, want 2450", len(r.Pairs))
	}
	var answered, sent int
	for _, p := range r.Pairs {
		if p.Error != "" || p.RTT == nil {
			t.Fatalf("%+v", p)
		}
		answered += p.Received
		sent += p.Sent
	}
	t.Logf("50 hosts, 2450 pairs, %d of %d datagrams, in %v", answered, sent, r.Took)
	testwait.Minimum(t, "datagrams that arrived", answered, sent*99/100)
}
