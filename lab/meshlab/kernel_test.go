//go:build kernel && linux

package meshlab_test

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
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

// This is the one test of make kernel-smoke, which CI runs: keep it short. More than three gateways overload the emulator
// while the rest of CI runs, so the third gateway takes each further role in turn.
func TestKernelForwardsToEachDatapath(t *testing.T) {
	const (
		kernel    = string(core.DatapathKernel)
		userspace = string(core.DatapathUserspace)
		third     = string(defaultDatapath)
	)
	w := meshOfDatapaths(t, os.Getenv("MESHD"), map[core.Datapath][]core.Datapath{
		defaultDatapath:        {core.DatapathUserspace},
		core.DatapathKernel:    {core.DatapathKernel},
		core.DatapathUserspace: {core.DatapathUserspace},
	})
	w.encrypts(within(t, testLimit), userspace, third, core.CipherAES256GCM)
	for _, role := range []struct {
		program          string
		configured, want core.Datapath
	}{
		{os.Getenv("MESHD"), core.DatapathWireGuardGo, core.DatapathWireGuardGo},
		{os.Getenv("MESHD_RELEASED"), core.DatapathUserspace, core.DatapathUserspace},
		{os.Getenv("MESHD"), core.DatapathAuto, core.DatapathKernel},
	} {
		ctx := within(t, testLimit)
		w.restartWith(ctx, third, role.program, "--datapath", string(role.configured))
		w.hasDatapath(ctx, third, role.want)
		w.encrypts(ctx, kernel, third, core.CipherChaCha20Poly1305)
		w.encrypts(ctx, userspace, third, core.CipherChaCha20Poly1305)
	}
}

// This mesh has all those roles at once.
func TestKernelMeshesWithBothCiphers(t *testing.T) {
	meshOfDatapaths(t, os.Getenv("MESHD"), map[core.Datapath][]core.Datapath{
		defaultDatapath:          {core.DatapathUserspace},
		core.DatapathKernel:      {core.DatapathKernel},
		core.DatapathUserspace:   {core.DatapathUserspace},
		core.DatapathWireGuardGo: {core.DatapathWireGuardGo},
		lastRelease:              {core.DatapathUserspace},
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
	if err != nil || s.Self.Datapath != core.DatapathKernel {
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
		if err := lab.Uninstall(ctx, g.Host); err != nil {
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
