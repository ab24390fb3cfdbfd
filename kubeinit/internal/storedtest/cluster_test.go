package storedtest

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// clusters are the names of the inventories in testdata that each release has installed.
var clusters = []string{"packages", "bundle"}

// must returns value. The tests use it where an error makes the rest of a test meaningless.
func must[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		check(t, err)
		return value
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, path ...string) []byte {
	t.Helper()
	return must(os.ReadFile(filepath.Join(path...)))(t)
}

// parse reads an inventory as if it lay in /srv, so that its paths do not depend on the machine that runs the test.
func parse(t *testing.T, path ...string) *inventory.Inventory {
	t.Helper()
	t.Setenv("HOME", "/home/operator")
	inv := must(inventory.Parse("/srv/cluster.yaml", read(t, path...)))(t)
	// A command asks the control planes for an omitted pod range. All stored clusters have this one.
	check(t, inv.KeepPodSupernet("/srv/cluster.yaml", netip.MustParsePrefix("10.128.0.0/14")))
	return inv
}

// decide returns the decisions for hosts that are 10 ms apart. earlier is nil for a new cluster.
func decide(inv *inventory.Inventory, earlier *plan.Decisions) plan.Decisions {
	seen := plan.Observed{Hosts: map[string]plan.HostFacts{}, Offered: kubernetes}
	for _, a := range inv.Nodes() {
		seen.Hosts[a.Name] = plan.HostFacts{Kubernetes: kubernetes, LinkMTU: 1500}
		for _, b := range inv.Nodes() {
			if a != b {
				pair := plan.Pair{From: a.Name, To: b.Name, P50: 10 * time.Millisecond, P99: 12 * time.Millisecond, Probes: 200, MTU: 1420}
				seen.Pairs = append(seen.Pairs, pair)
			}
		}
	}
	d, _ := plan.Decide(inv, seen, earlier, plan.Options{})
	return d
}

// unverified skips the verification of an action, which needs a running cluster.
type unverified struct{ phase.Action }

func (unverified) Verify(context.Context, host.Host) error { return nil }

// installation returns the steps of apply that change a host, as opposed to the API. dir has the bundle.
func installation(t *testing.T, dir string, inv *inventory.Inventory, d plan.Decisions, hosts map[string]host.Host) []phase.Step {
	t.Helper()
	const text = "kubeinit"
	program := steps.Program{
		SHA256: fmt.Sprintf("%x", sha256.Sum256([]byte(text))), Size: int64(len(text)),
		Open: func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(text)), nil },
	}
	in := steps.Input{
		Inventory: inv, Decisions: d, Hosts: hosts, Random: rand.Reader,
		Containerd: map[string]semver.Version{}, NoContainerd: map[string]bool{},
		Bundle:  must(bundle.Open(filepath.Join(dir, "cluster.bundle")))(t),
		Program: func(string) steps.Program { return program },
	}
	for _, h := range inv.Nodes() {
		in.Containerd[h.Name] = semver.Version{Major: 2, Minor: 1, Patch: 4}
		in.NoContainerd[h.Name] = true
	}
	phases := []phase.Name{phase.Mesh, phase.Prepare, phase.Proxy, phase.Decide, phase.Init, phase.Join, phase.PodNet}
	all := phase.List(must(steps.All(in))(t)).Without(func(s phase.Step) bool {
		changesConfigMap := strings.HasSuffix(s.ID, "/kubeadm-config") || strings.HasSuffix(s.ID, "/kubelet-config")
		return !slices.Contains(phases, s.Phase) || changesConfigMap
	})
	for i := range all {
		all[i].Action = unverified{all[i].Action}
	}
	return all
}
