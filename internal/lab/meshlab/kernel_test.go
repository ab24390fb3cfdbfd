//go:build kernel && linux

package meshlab_test

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/meshlab"
	"github.com/planetmesh/planetmesh/internal/lab/netlab"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay"
)

// Two sites with a host each, on a kernel with WireGuard. The environment names the program, which is built
// outside of the guest (.ci/kernel).
func newKernelLab(ctx context.Context, t *testing.T) *meshlab.Lab {
	t.Helper()
	if err := netlab.Elevate(); err != nil {
		t.Fatal(err)
	}
	topology := netlab.Topology{Nets: []netlab.Net{netlab.Reference().Nets[0]}}
	for _, site := range []int{10, 20} {
		topology.AddSite(netlab.Site{Number: site, LAN: netlab.IPv4, Underlay: netlab.IPv4, Hosts: []netlab.SiteHost{{Name: fmt.Sprintf("host%d", site), Number: 101}}})
	}
	lab, err := meshlab.Start(ctx, topology, os.Getenv("MESHD"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			for _, host := range topology.Routers() {
				if p := lab.Process(host); p != nil {
					t.Logf("%s:\n%s", host, p.Log())
				}
			}
		}
		if err := lab.Close(); err != nil {
			t.Error(err)
		}
	})
	return lab
}

var answer = regexp.MustCompile(`icmp_seq=(\d+) ttl`)

// losses pings while something happens, and returns how many packets had no answer while later ones had.
func losses(ctx context.Context, t *testing.T, lab *meshlab.Lab, from, to string, happens func()) int {
	t.Helper()
	ping, err := lab.World().Host(from).Start(ctx, "ping", "-i", "0.1", lab.World().Host(to).Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	happens()
	if err := ping.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	<-ping.Done()
	answered := make(map[int]bool)
	last := 0
	for _, found := range answer.FindAllStringSubmatch(ping.Log(), -1) {
		n, _ := strconv.Atoi(found[1])
		answered[n] = true
		last = max(last, n)
	}
	t.Logf("%s to %s: %d packets, %d lost", from, to, last, last-len(answered))
	if last == 0 {
		t.Errorf("no answer at all: %s", ping.Log())
	}
	return last - len(answered)
}

// This is the one test of make kernel-smoke, which CI runs: keep it short.
func TestKernelAndAutoForwardPackets(t *testing.T) {
	meshOfDatapaths(t, os.Getenv("MESHD"), map[overlay.Datapath][]overlay.Datapath{
		overlay.DatapathKernel:    {overlay.DatapathKernel},
		overlay.DatapathAuto:      {overlay.DatapathKernel},
		overlay.DatapathUserspace: {overlay.DatapathUserspace},
	})
}

func TestKernelForwardsWhileMeshdRestarts(t *testing.T) {
	testwait.Timed(t)
	ctx := within(t, testLimit)
	lab := newKernelLab(ctx, t)
	gateways := meshlab.ReferenceGateways(lab.World().Topology())
	before := make(map[string]string)
	for _, g := range gateways {
		before[g.Host] = snapshot(ctx, t, lab, g.Host)
	}
	lab.RunArgs = []string{"--datapath", "auto"}
	if err := lab.Up(ctx, "acme", gateways); err != nil {
		t.Fatal(err)
	}
	full := func() {
		t.Helper()
		if _, _, err := lab.WaitFull(ctx, netlab.PingOptions{Timeout: 3 * time.Second}, nil); err != nil {
			t.Fatal(err)
		}
	}
	full()
	s, err := lab.Status(ctx, "gw10")
	if err != nil || s.Self.Datapath != overlay.DatapathKernel {
		t.Errorf("data path %q (%s), %v; want that of the kernel", s.Self.Datapath, s.Self.DatapathWhy, err)
	}
	lost := losses(ctx, t, lab, "host10", "host20", func() {
		if err := lab.Kill("gw10"); err != nil {
			t.Fatal(err)
		}
		if err := lab.Run(ctx, "gw10"); err != nil {
			t.Fatal(err)
		}
		full()
	})
	testwait.Budget(t, "packets lost while meshd was killed and started again", lost, 0)

	// The other side goes on with the userspace device.
	if err := lab.Stop(ctx, "gw20"); err != nil {
		t.Fatal(err)
	}
	lab.RunArgs = nil
	if err := lab.Run(ctx, "gw20"); err != nil {
		t.Fatal(err)
	}
	full()
	for _, g := range gateways {
		if err := lab.Stop(ctx, g.Host); err != nil {
			t.Error(err)
		}
		for _, line := range netlab.DiffSnapshots(before[g.Host], snapshot(ctx, t, lab, g.Host)) {
			t.Errorf("left on %s: %s", g.Host, line)
		}
	}
}

func snapshot(ctx context.Context, t *testing.T, lab *meshlab.Lab, host string) string {
	t.Helper()
	text, err := lab.World().Host(host).Snapshot(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// The rule is that of OpenWrt's firewall4 with "software flow offloading".
func TestKernelFlowOffloadingFailsHealthUntilItExcludesTheMesh(t *testing.T) {
	ctx := within(t, 5*time.Minute)
	lab := newKernelLab(ctx, t)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(lab.Up(ctx, "acme", meshlab.ReferenceGateways(lab.World().Topology())))
	must(lab.Shell(ctx, "gw10", "echo deny from any to any tcp 23 >policy"))
	_, err := lab.Meshd(ctx, "gw10", "policy", "set", "policy", "--yes")
	must(err)
	for _, tt := range []struct{ match, want string }{
		{"", "offloads flows, whose packets then bypass the ACL"},
		{"iifname != pm0 oifname != pm0", "1 of 1 other gateways up"},
	} {
		must(lab.Shell(ctx, "gw20", fmt.Sprintf(`nft 'table inet fw4; delete table inet fw4; table inet fw4 {
			flowtable ft { hook ingress priority filter; devices = { eth0, eth1 }; }
			chain forward { type filter hook forward priority filter; %s meta l4proto { tcp, udp } flow add @ft; }
		}'`, tt.match)))
		must(meshlab.Await(ctx, func() error {
			health, _ := lab.World().Host("gw20").Command(ctx, lab.Program(), "health").CombinedOutput()
			policy, _ := lab.World().Host("gw10").Command(ctx, lab.Program(), "policy", "show").CombinedOutput()
			if !strings.Contains(string(health), tt.want) || strings.Contains(string(policy), "enforce no ACL") != (tt.match == "") {
				return fmt.Errorf("with the match %q, health says %q, and policy show %q", tt.match, health, policy)
			}
			return nil
		}))
	}
}
