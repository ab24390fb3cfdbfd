//go:build e2ekube

package e2etest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

func TestInstallAndReinstall(t *testing.T) {
	c := newCluster(t, kubelab.Options{Hosts: []string{"master01", "node01", "node02"}})
	c.writeInventory([]byte(c.inventoryWith(node02)))
	c.runScenarios([]scenario{
		{"ApplyFollowsThePlan", applyFollowsThePlan},
		{"ResetRefusesAnotherNode", resetRefusesAnotherNode},
		{"KubeconfigKeepsOtherCredentials", kubeconfigKeepsOtherCredentials},
		{"InterruptedInitNeedsConsent", interruptedInitNeedsConsent},
		{"BackupKeepsThePreviousCluster", backupKeepsThePreviousCluster},
		{"ResetOfOneHost", resetOfOneHost},
		{"ResetRemovesAllPodSandboxes", resetRemovesAllPodSandboxes},
	})
}

// resetRemovesAllPodSandboxes has running sandboxes, and on node01 the state of a kubelet that was stopped while it
// stopped its pods: the sandboxes have exited, and containerd 2 still has their mounts.
func resetRemovesAllPodSandboxes(t *testing.T, c *cluster) {
	const sandboxes = "ls /var/lib/containerd/io.containerd.grpc.v1.cri/sandboxes"
	c.ensureInstalled()
	c.deployWeb(3)
	c.on("node01", "systemctl stop kubelet")
	// This is the kubelet's order. containerd 2.3 can leak the shim of a sandbox that exits before its containers.
	for _, kind := range []string{"container", "sandbox"} {
		running := `ctr -n k8s.io tasks ls -q | grep -Fx "$(ctr -n k8s.io containers ls -q 'labels."io.cri-containerd.kind"==` + kind + `')" || true`
		c.on("node01", "("+running+") | xargs -n 1 ctr -n k8s.io tasks kill -s KILL")
		c.await(testwait.Deadline, "each "+kind+" of node01 has exited", func() (string, bool) {
			tasks := c.on("node01", running)
			return tasks, tasks == ""
		})
	}
	c.resetAndAssertClean()
	for _, host := range []string{"master01", "node01", "node02"} {
		if left := c.on(host, sandboxes); left != "" {
			t.Errorf("reset leaves sandboxes on %s:\n%s", host, left)
		}
	}
}

func TestInstallResumesAfterAKillInEveryPhase(t *testing.T) {
	c := newTwoHosts(t)
	c.killDuringProbes()
	for _, words := range [][]string{
		{`"phase":"mesh"`, `"phase-done"`}, // connect and matrix are over by then
		{`"phase":"decide"`, `"phase-done"`},
		{`"phase":"prepare"`, `"phase-done"`},
		{`"phase":"proxy"`, `"phase-done"`},
		{`"phase":"init"`, `"output"`, "certs"}, // kubeadm goes on, and is found again
		{`"phase":"init"`, `"phase-done"`},
		{`"phase":"join"`, `"output"`},
		{`"phase":"join"`, `"phase-done"`},
		{`"host":"node01"`, `"step":"podnet/`, `"done"`},
		{`"phase":"podnet"`, `"phase-done"`},
		{`"phase":"policy"`, `"started"`},
		{`"phase":"policy"`, `"phase-done"`},
		{`"phase":"prove"`, `"phase-done"`}, // the report is yet to be written
	} {
		t.Logf("apply is killed at %v", words)
		if !c.killAt("apply", words...) {
			t.Error("kubeinit ended before the kill")
		}
	}
	c.mustKubeinit("apply", "--yes", "--break-lock")
	c.assertConverged()
	c.resetAndAssertClean()
}

// killDuringProbes sends SIGKILL to apply while the hosts probe the paths between them.
func (c *cluster) killDuringProbes() {
	c.t.Helper()
	cmd := c.resumeCommand("apply")
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	c.await(testwait.Deadline, "node01 runs the probes", func() (string, bool) {
		out, err := c.world.Host("node01").Exec(c.t.Context(), "sh", "-c", "grep -lszx 'prob[e]' /proc/[0-9]*/cmdline")
		return fmt.Sprintf("%q, %v", out, err), err == nil
	})
	if err := cmd.Process.Kill(); err != nil {
		c.t.Error(err)
	}
	_ = cmd.Wait() // the error reports the kill
}

func applyFollowsThePlan(t *testing.T, c *cluster) {
	c.ensureClean()
	c.mustKubeinit("plan", "-o", "plan.json")
	if changed := kubelab.DiffAll(c.before, c.snapshots()); len(changed) > 0 {
		t.Errorf("plan changes:\n%s", strings.Join(changed, "\n"))
	}
	if code, out := c.kubeinit("check"); code != 0 {
		t.Errorf("check of a clean laboratory: exit code %d\n%s", code, out)
	}
	if changed := kubelab.DiffAll(c.before, c.snapshots()); len(changed) > 0 {
		t.Errorf("check changes:\n%s", strings.Join(changed, "\n"))
	}
	c.applyAsPlanned("plan.json")
	c.installed = true
	c.assertConverged()
	if code, out := c.kubeinit("apply", "--plan", "plan.json"); code == 0 || !strings.Contains(out, "is out of date") {
		t.Errorf("an old plan: exit code %d\n%s", code, out)
	}
	if code, out := c.kubeinit("status"); code != 0 || !strings.Contains(out, "voter") {
		t.Errorf("status: exit code %d\n%s", code, out)
	}
	c.assertReports()
	c.assertVersionChangeIsRefused()
}

// applyAsPlanned applies a saved plan, and compares the changes with the plan.
func (c *cluster) applyAsPlanned(file string) {
	c.t.Helper()
	kept, err := plan.DecodeFile([]byte(c.operatorFile(file)))
	if err != nil {
		c.t.Fatal(err)
	}
	planned := map[string][]phase.Change{}
	for _, s := range kept.Steps {
		for _, c := range s.Changes {
			planned[s.ID] = append(planned[s.ID], phase.Change{What: c.What, From: c.From, To: c.To, Destroys: c.Destroys})
		}
	}
	var last struct {
		Kind   string       `json:"kind"`
		Result phase.Result `json:"result"`
	}
	for line := range strings.Lines(c.mustKubeinit("apply", "--plan", file, "--json")) {
		if strings.Contains(line, `"kind":"result"`) {
			if err := json.Unmarshal([]byte(line), &last); err != nil {
				c.t.Fatal(err)
			}
		}
	}
	if diff := cmp.Diff(planned, last.Result.Changes()); diff != "" {
		c.t.Errorf("changes, planned (-) and made (+):\n%s", diff)
	}
	c.t.Logf("%d steps made the %d changes that were planned", len(planned), kept.Changes())
}

// assertReports checks the reports of the run that built the cluster and of the next run, which changed nothing.
func (c *cluster) assertReports() {
	c.t.Helper()
	built, last := c.mustKubeinit("report", "--run", "1"), c.mustKubeinit("report")
	c.t.Logf("report:\n%s", built)
	if !strings.HasPrefix(built, "run 1 of planet: done after ") || strings.Contains(built, ", 0 changes") {
		c.t.Errorf("the run that built the cluster:\n%s", built)
	}
	if !strings.HasPrefix(last, "run 2 of planet: done after ") || !strings.Contains(last, ", 0 changes") {
		c.t.Errorf("the last run:\n%s", last)
	}
	version := strings.TrimPrefix(c.world.Assets().Version(), "v")
	for _, want := range []string{
		"\nmaster01  site10  control-plane  ", "\nnode01    site20  worker  ", "\nconnect ", "\nmatrix ", "\ndecide ", "\nplan ", "\nprepare ", "\nproxy ", "\ninit ", "\njoin ", "\npodnet ",
		"\npolicy ", "\nprove ", "\nwhole ", "\nKubernetes  " + version + "\n", "\nround trip, ms", "\npath MTU, bytes", "\nfirst host ", "kubeinit reset -f cluster.yaml node01\n", "kubeinit reset -f cluster.yaml --yes\n",
	} {
		if !strings.Contains(built, want) {
			c.t.Errorf("no %q in\n%s", want, built)
		}
	}
}

// assertVersionChangeIsRefused checks that plan and apply refuse an inventory with another version of Kubernetes.
func (c *cluster) assertVersionChangeIsRefused() {
	c.t.Helper()
	version := strings.TrimPrefix(c.world.Assets().Version(), "v")
	text := []byte(c.operatorFile("cluster.yaml"))
	is, other, want := "1.34", "1.35", []string{
		"the cluster has Kubernetes " + version + ", and the inventory wants 1.35", "kubeinit upgrade",
	}
	if strings.HasPrefix(version, "1.37.") {
		is, other, want = "1.37", "1.36", []string{"and the inventory wants 1.36, which is older"}
	}
	c.writeInventory(bytes.Replace(text, []byte("version: "+strconv.Quote(is)), []byte("version: "+strconv.Quote(other)), 1))
	defer c.writeInventory(text)
	for _, args := range [][]string{{"plan"}, {"apply", "--yes"}, {"apply", "--yes", "--redecide"}} {
		code, out := c.kubeinit(args...)
		if code != 3 {
			c.t.Errorf("kubeinit %s: exit code %d\n%s", strings.Join(args, " "), code, out)
		}
		for _, w := range want {
			if !strings.Contains(out, w) {
				c.t.Errorf("kubeinit %s: no %q in\n%s", strings.Join(args, " "), w, out)
			}
		}
	}
}
