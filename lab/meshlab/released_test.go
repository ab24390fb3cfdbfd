//go:build released && integration

package meshlab_test

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// MESHD_RELEASED, the meshd of the last release, builds the mesh. Its gateways are upgraded one at a time, while a TCP
// connection runs from a to b. Before the turn of b, the upgraded issuers change the mesh, and remove c.
func TestReleasedMeshIsUpgradedWithoutAStep(t *testing.T) {
	testwait.Timed(t)
	if err := netlab.Elevate(); err != nil {
		t.Fatal(err)
	}
	ctx, program := within(t, 5*time.Minute), os.Getenv("MESHD")
	lab, err := meshlab.StartInternet(ctx, os.Getenv("MESHD_RELEASED"), meshlab.Site{Name: "first"}, meshlab.Site{Name: "a"}, meshlab.Site{Name: "b"}, meshlab.Site{Name: "c"})
	w := internet{lab, t}
	w.must(err)
	defer func() { w.must(w.Close()) }()
	var gateways []meshlab.Gateway
	for i, s := range w.Sites {
		gateways = append(gateways, meshlab.Gateway{Host: "gw-" + s.Name, Site: s.Name, Prefixes: []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.0.%d.0/24", i+1))}})
	}
	w.must(w.Up(ctx, "acme", gateways))
	w.Use(program)
	says := func(host, command, want string) string {
		t.Helper()
		out, err := w.World().Host(host).Command(ctx, program, strings.Fields(command)...).CombinedOutput()
		if t.Logf("%s$ meshd %s\n%s", host, command, out); err != nil || !strings.Contains(string(out), want) {
			t.Fatalf("%v; want %q\n%v", err, want, w.Logs())
		}
		return string(out)
	}
	const rate = 1 << 18
	transfer, err := w.World().StartCopy(ctx, netlab.CopyOptions{From: "a", To: "b", Rate: rate})
	w.must(err)
	upgrade := func(host string) {
		w.must(transfer.Await(ctx, rate))
		w.must(w.Process(host).Signal(syscall.SIGUSR2))
		<-w.Process(host).Done()
		w.must(w.Run(ctx, host))
		w.must(transfer.Await(ctx, rate))
	}
	reachAll := func() {
		_, _, err := w.WaitFull(ctx, netlab.PingOptions{}, nil)
		w.must(err)
	}
	reachAll()
	for _, host := range []string{"gw-first", "gw-c"} {
		w.losesNothing(ctx, "the upgrade of "+host, func() { upgrade(host); reachAll() })
	}
	upgrade("gw-a")
	reachAll()
	w.postQuantum(ctx, "first", "a")
	w.losesNothing(ctx, "a second issuer, a wider grant, a policy and a removal", func() {
		says("gw-first", "issuer add gw-a --yes", "issuers: gw-a, gw-first")
		says("gw-b", "status", "3 of 3")
		says("gw-a", "issuer list", "gw-first")
		says("gw-a", "grants", "10.0.3.0/24")
		says("gw-first", "grants add gw-b 10.9.0.0/24", "has its certificate")
		w.must(w.Shell(ctx, "gw-a", "echo deny from any to any tcp 23 >policy"))
		if out := says("gw-a", "policy set policy --yes", "+ deny from any"); strings.Contains(out, "gw-b") {
			t.Error("policy set warns of gw-b, which enforces the ACL")
		}
		says("gw-a", "remove c --stolen --yes", "gw-c")
		w.must(meshlab.Await(ctx, func() error {
			if p, err := w.Peer(ctx, "b", "c"); p.State != core.PeerRevoked {
				return fmt.Errorf("the release takes the removed gateway for %s: %w", p.State, err)
			}
			return nil
		}))
	})
	w.copies(ctx, "a", "b")
	upgrade("gw-b")
	says("gw-b", "policy show", "tcp 23")
	gap, err := transfer.Finish()
	w.must(err)
	fmt.Printf("upgrade: gateways 4, one TCP connection carried %d bytes intact, longest pause %v\n",
		transfer.Arrived(), gap.Round(time.Millisecond))
}
