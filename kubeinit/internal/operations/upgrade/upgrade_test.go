package upgrade

import (
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

func TestStepsOfAnUpgrade(t *testing.T) {
	for _, source := range []inventory.Source{inventory.SourceBundle, inventory.SourceAPT, inventory.SourcePreinstalled} {
		t.Run(string(source), func(t *testing.T) {
			in := newInput(t, func(i *inventory.Inventory) { i.Cluster.Source = source })
			all, err := Steps(in, Options{Drain: Drain{Timeout: time.Minute}})
			if err != nil {
				t.Fatal(err)
			}
			kubetest.CompareSteps(t, "upgrade-"+string(source), all)
			// Its order is one that can be followed.
			if _, err := (&phase.Executor{Hosts: in.Hosts}).Plan(t.Context(), all); err != nil && strings.Contains(err.Error(), "needs") {
				t.Error(err)
			}
		})
	}
}

// newUpgrade is the reference deployment with 1.34.3 on its way to 1.34.4, from packages.
func newUpgrade(t *testing.T) (steps.Input, *simCluster) {
	t.Helper()
	in := newInput(t, func(i *inventory.Inventory) { i.Cluster.Source = inventory.SourceAPT })
	c := newSim(t, &in, "v1.34.3")
	for _, h := range in.Inventory.Nodes() {
		for _, p := range steps.Programs {
			in.Hosts[h.Name].(*simHost).Offer(p, "1.34.4-1.1")
		}
	}
	return in, c
}

func mustUpgrade(t *testing.T, in steps.Input) []phase.Step {
	t.Helper()
	all, err := Steps(in, Options{Drain: Drain{Timeout: time.Minute}})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestUpgradeDoesWhatItsPlanSays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in, c := newUpgrade(t)
		e := &phase.Executor{Hosts: in.Hosts}
		p, err := e.Plan(t.Context(), mustUpgrade(t, in))
		if err != nil || len(c.changed) > 0 {
			t.Fatalf("a plan has done %q, %v", c.changed, err)
		}
		planned := map[string][]phase.Change{}
		for _, s := range p.Steps {
			if len(s.Changes) > 0 {
				planned[s.ID] = s.Changes
			}
		}
		r, err := e.Apply(t.Context(), mustUpgrade(t, in))
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(planned, r.Changes()); diff != "" {
			t.Errorf("changes, planned (-) and made (+):\n%s", diff)
		}
		c.complete(in)
		t.Log(strings.Join(c.changed, "\n"))
	})
}

// complete checks that everything runs the new version, and that nothing is left to do.
func (c *simCluster) complete(in steps.Input) {
	c.t.Helper()
	for name, n := range c.nodes {
		if n.kubelet != "v1.34.4" || n.server != "" && n.server != "v1.34.4" || n.unschedulable || len(n.annotations) > 0 {
			c.t.Errorf("%s: %+v", name, n)
		}
	}
	if c.probe != 0 || c.leader != 1 {
		c.t.Errorf("Service %d is left, member %d leads etcd", c.probe, c.leader)
	}
	if c.proxy != "v1.34.4" || len(c.theirs) > 0 {
		c.t.Errorf("kube-proxy %s, not ours: %q", c.proxy, c.theirs)
	}
	p, err := (&phase.Executor{Hosts: in.Hosts}).Plan(c.t.Context(), mustUpgrade(c.t, in))
	if err != nil || p.Changes() > 0 {
		c.t.Errorf("another upgrade has %d changes, %v: %+v", p.Changes(), err, slices.DeleteFunc(p.Steps, func(s phase.PlanStep) bool { return len(s.Changes) == 0 }))
	}
}

// Wherever kubeinit is killed, the next upgrade reaches the same state, without any operation that Kubernetes does
// not support.
func TestKilledUpgradeResumes(t *testing.T) {
	stride := 61 // calls between two kills, a prime number to hit all kinds
	if testing.Short() {
		stride = 307
	}
	for n, killed := stride, true; killed; n += stride {
		synctest.Test(t, func(t *testing.T) {
			in, c := newUpgrade(t)
			e := &phase.Executor{Hosts: in.Hosts}
			c.left, c.done = n, n/stride%2 == 0
			_, err := e.Apply(t.Context(), mustUpgrade(t, in))
			killed = c.left == 0
			if killed != (err != nil) {
				t.Errorf("killed %t, %v", killed, err)
			}
			c.left = -1
			if _, err := e.Apply(t.Context(), mustUpgrade(t, in)); err != nil {
				t.Errorf("after %d calls and %q: %v", n, c.changed, err)
			}
			c.complete(in)
		})
	}
}

func TestPodsThatDoNotGoStopTheUpgradeThere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in, c := newUpgrade(t)
		c.budget = "node02"
		r, err := (&phase.Executor{Hosts: in.Hosts, Command: "kubeinit upgrade"}).Apply(t.Context(), mustUpgrade(t, in))
		if err == nil || len(r.Failures) != 1 || !strings.Contains(r.Failures[0].Hint, "--drain-timeout") {
			t.Fatalf("%v: %+v", err, r.Failures)
		}
		for name, n := range c.nodes {
			if n.unschedulable || len(n.annotations) > 0 {
				t.Errorf("%s stays closed", name)
			}
		}
		if c.nodes["node01"].kubelet != "v1.34.4" || c.nodes["node02"].kubelet != "v1.34.3" || c.nodes["node03"].kubelet != "v1.34.3" {
			t.Errorf("kubelets %+v", c.nodes)
		}
		c.budget = ""
		if _, err := (&phase.Executor{Hosts: in.Hosts}).Apply(t.Context(), mustUpgrade(t, in)); err != nil {
			t.Fatal(err)
		}
		c.complete(in)
	})
}

func TestCordonedNodeStaysCordoned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in, c := newUpgrade(t)
		c.nodes["node03"].unschedulable = true
		if _, err := (&phase.Executor{Hosts: in.Hosts}).Apply(t.Context(), mustUpgrade(t, in)); err != nil {
			t.Fatal(err)
		}
		if n := c.nodes["node03"]; n.kubelet != "v1.34.4" || !n.unschedulable {
			t.Errorf("%+v", n)
		}
	})
}

func TestPodsThatNothingStartsAgainAreNamedBeforeAnythingChanges(t *testing.T) {
	in, c := newUpgrade(t)
	c.alone = "node02"
	_, err := (&phase.Executor{Hosts: in.Hosts}).Plan(t.Context(), mustUpgrade(t, in))
	if err == nil || !strings.Contains(err.Error(), "nodes/node02/drain") || !strings.Contains(err.Error(), "declare no controller") || len(c.changed) > 0 {
		t.Errorf("after %q: %v", c.changed, err)
	}
	all, err := Steps(in, Options{Drain: Drain{Timeout: time.Minute, Lose: true}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := (&phase.Executor{Hosts: in.Hosts}).Plan(t.Context(), all); err != nil {
		t.Errorf("with Lose: %v", err)
	}
}

// No version that kubeinit builds wants it yet; 1.38 will.
func TestContainerdThatIsTooOldIsRenewedInItsNodesTurn(t *testing.T) {
	for source, want := range map[inventory.Source][]string{
		inventory.SourceAPT: {"package-containerd: packages containerd"},
		inventory.SourceBundle: {
			"whose-containerd: containerd from a bundle", "bin-containerd: file /usr/local/bin/containerd",
			"bin-containerd-shim-runc-v2: file /usr/local/bin/containerd-shim-runc-v2", "bin-ctr: file /usr/local/bin/ctr", "bin-runc: file /usr/local/bin/runc",
		},
	} {
		in := newInput(t, func(i *inventory.Inventory) { i.Cluster.Source = source })
		in.Containerd["node02"] = semver.Version{Major: 2, Minor: 1, Patch: 4}
		all, err := Steps(in, Options{Runtimes: map[string]string{"node02": "2.1.4"}})
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, s := range all {
			name, ok := strings.CutPrefix(s.ID, "nodes/node02/")
			if name == "containerd.toml" {
				break // it is for the new one
			}
			if ok && !strings.Contains(name, "drain") && !strings.Contains(name, "kubeadm") {
				got = append(got, fmt.Sprintf("%s: %v", name, s.Action))
			}
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("source %s: -want +got:\n%s", source, diff)
		}
	}
	h := hosttest.NewFake("a")
	if err := bundledRuntime("2.1.4").Test(t.Context(), h); err == nil || !strings.Contains(err.Error(), "was not installed from a bundle") {
		t.Errorf("unmanaged containerd: %v", err)
	}
}

// newInput is the input for the reference inventory, edited by change.
func newInput(t *testing.T, change func(*inventory.Inventory)) steps.Input {
	t.Helper()
	c := kubetest.Reference(t, change)
	return steps.Input{
		Inventory: c.Inventory, Decisions: c.Decisions, Hosts: c.Hosts, Random: rand.Reader,
		Containerd: c.Containerd(), NoContainerd: map[string]bool{"node04": true},
		Bundle: kubetest.NewBundle(t), Program: func(string) steps.Program { return steps.Program(kubetest.Program()) },
	}
}

func TestSkippedWorkerIsLeftOutOfAnUpgrade(t *testing.T) {
	in, _ := newUpgrade(t)
	in.Skipped = map[string]bool{"node02": true}
	delete(in.Hosts, "node02")
	delete(in.Containerd, "node02")
	all, err := Steps(in, Options{Drain: Drain{Timeout: time.Minute}})
	if err != nil {
		t.Fatal(err)
	}
	if p, err := (&phase.Executor{Hosts: in.Hosts}).Plan(t.Context(), all); len(p.Steps) == 0 {
		t.Fatal(err)
	}
	for _, s := range all {
		if s.ID == "nodes/node03/drain" && !strings.Contains(strings.Join(s.Needs, " "), "prove/node01/node") {
			t.Errorf("node03 is drained after %q, want after the verification of node01", s.Needs)
		}
	}
}
