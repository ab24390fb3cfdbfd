//go:build e2ekube

package e2etest

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
	"github.com/planetmesh/planetmesh/internal/lab/netlab"
	"github.com/planetmesh/planetmesh/kubeinit/internal/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/plan"
)

// twoHosts is a control plane in site 10 and a worker in site 20.
const twoHosts = `
cluster:
  name: planet
  version: "%s"
  allowCgroupV1: true
  containerd:
    extraToml: |
      [plugins.%q]
      restrict_oom_score_adj = true
  kubeProxy: {conntrackMaxPerCore: 0, conntrackMin: 0}
sites:
  - {name: site10, prefixes: [192.168.10.0/24], gateways: [gw10]}
  - {name: site20, prefixes: [192.168.20.0/24], gateways: [gw20]}
hosts:
  - {name: gw10, site: site10, nodeIP: 192.168.10.1, roles: [gateway]}
  - {name: gw20, site: site20, nodeIP: 192.168.20.1, roles: [gateway]}
  - {name: master01, site: site10, nodeIP: 192.168.10.101, roles: [control-plane]}
  - {name: node01, site: site20, nodeIP: 192.168.20.101, roles: [worker]}
`

// desk is an operator with an inventory in a laboratory.
type desk struct {
	t      *testing.T
	world  *kubelab.World
	before map[string]string // machines
	mesh   map[string]string // gateways
}

// newDesk starts a world of two hosts and a mesh.
func newDesk(t *testing.T) *desk {
	t.Helper()
	d := newWorld(t, kubelab.Options{Hosts: []string{"master01", "node01"}})
	d.writeInventory(forVersion(d.world.Assets().Version()))
	return d
}

// forVersion is the inventory of two hosts for a version of Kubernetes.
func forVersion(version string) []byte {
	plugin, minor := "io.containerd.grpc.v1.cri", version[1:strings.LastIndexByte(version, '.')]
	if minor == "1.37" {
		plugin = "io.containerd.cri.v1.runtime"
	}
	return fmt.Appendf(nil, twoHosts, minor, plugin)
}

// newWorld starts a world and its mesh. The programs are those in bin; containerd
// is as the distribution installs it.
func newWorld(t *testing.T, o kubelab.Options) *desk {
	t.Helper()
	o.Meshd, o.Containerd, o.Logf = program(t, "meshd"), kubelab.ContainerdStock, t.Logf
	w, err := kubelab.Start(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	d := tended(t, w)
	if err := w.StartMesh(t.Context(), "planet"); err != nil {
		t.Fatal(err)
	}
	d.before, d.mesh = d.snapshots(), d.gateways()
	return d
}

// tended is the desk of a world that ends with the test.
func tended(t *testing.T, w *kubelab.World) *desk {
	t.Helper()
	t.Cleanup(func() {
		if t.Failed() {
			dir, err := os.MkdirTemp("", "kubeinit-"+t.Name()+"-")
			t.Logf("the world is described in %s (%v): %v", dir, err, w.Collect(context.WithoutCancel(t.Context()), dir))
		}
		if err := w.Close(); err != nil {
			t.Error(err)
		}
		if left := w.Leftovers(); len(left) > 0 {
			t.Errorf("left over: %q", left)
		}
	})
	return &desk{t: t, world: w}
}

// writeInventory puts the operator's inventory where all commands look for it.
func (d *desk) writeInventory(text []byte) {
	d.t.Helper()
	file := filepath.Join(d.world.Operator().Home(), "cluster.yaml")
	if err := d.world.Operator().Net().WriteFile(file, text, 0o644); err != nil {
		d.t.Fatal(err)
	}
}

func program(t *testing.T, name string) string {
	t.Helper()
	file, err := filepath.Abs(filepath.Join("../../..", "bin", name))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(file); err != nil {
		t.Fatalf("%v; make build", err)
	}
	return file
}

func (d *desk) snapshots() map[string]string {
	d.t.Helper()
	s, err := d.world.Snapshots(d.t.Context())
	if err != nil {
		d.t.Fatal(err)
	}
	return s
}

func (d *desk) gateways() map[string]string {
	d.t.Helper()
	s, err := d.world.RouterSnapshots(d.t.Context())
	if err != nil {
		d.t.Fatal(err)
	}
	return s
}

// kubeinit runs a command and returns its exit code and what it printed.
func (d *desk) kubeinit(args ...string) (int, string) {
	d.t.Helper()
	c := d.world.Operator().Command(d.t.Context(), program(d.t, "kubeinit"), append(args, "-f", "cluster.yaml")...)
	var out bytes.Buffer
	c.Stdout, c.Stderr = &out, &out
	if err := c.Run(); err != nil && c.ProcessState == nil {
		d.t.Fatal(err)
	}
	return c.ProcessState.ExitCode(), out.String()
}

func (d *desk) mustKubeinit(args ...string) string {
	d.t.Helper()
	code, out := d.kubeinit(args...)
	if code != 0 {
		d.t.Fatalf("kubeinit %s: exit code %d\n%s", strings.Join(args, " "), code, out)
	}
	return out
}

// applyUntil runs apply and kills it without warning once a line that it prints
// has all of the words. It reports false if apply ended before.
func (d *desk) applyUntil(words ...string) bool {
	d.t.Helper()
	c := d.applying()
	var problems bytes.Buffer
	c.Stderr = &problems
	out, err := c.StdoutPipe()
	if err != nil {
		d.t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		d.t.Fatal(err)
	}
	killed, last := false, []string(nil)
	lines := bufio.NewScanner(out)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		missing := func(w string) bool { return !strings.Contains(lines.Text(), w) }
		if !killed && !slices.ContainsFunc(words, missing) {
			killed = true
			if err := c.Process.Kill(); err != nil {
				d.t.Error(err)
			}
		}
		last = append(last, lines.Text())
		last = last[max(0, len(last)-5):]
	}
	if err := c.Wait(); !killed {
		d.t.Logf("apply ended: %v\n%.4000s\n%s", err, strings.Join(last, "\n"), &problems)
	}
	return killed
}

// applying is an apply that goes on whatever an earlier one has left.
func (d *desk) applying() *netlab.Cmd {
	return d.world.Operator().Command(d.t.Context(), program(d.t, "kubeinit"), "apply", "--yes", "--json", "--break-lock", "-f", "cluster.yaml")
}

// killWhileMeasuring kills apply without warning after it has connected, while the
// hosts measure the ways between them.
func (d *desk) killWhileMeasuring() {
	d.t.Helper()
	c := d.applying()
	if err := c.Start(); err != nil {
		d.t.Fatal(err)
	}
	d.await(time.Minute, "node01 measures", func() (string, bool) {
		out, err := d.world.Host("node01").Exec(d.t.Context(), "sh", "-c", "grep -lszx 'prob[e]' /proc/[0-9]*/cmdline")
		return fmt.Sprintf("%q, %v", out, err), err == nil
	})
	if err := c.Process.Kill(); err != nil {
		d.t.Error(err)
	}
	_ = c.Wait() // it was killed
}

func (d *desk) kubectl(args ...string) string {
	d.t.Helper()
	out, err := d.world.Host("master01").Exec(d.t.Context(), append([]string{"kubectl"}, args...)...)
	if err != nil {
		d.t.Fatal(err)
	}
	return out
}

// complete checks the cluster, and that nothing is left to do.
func (d *desk) complete() {
	d.t.Helper()
	if out := d.mustKubeinit("apply", "--yes"); !strings.Contains(out, " 0 changes") {
		d.t.Errorf("another apply:\n%s", out)
	}
	d.kubectl("wait", "--for=condition=Ready", "nodes", "--all", "--timeout=120s")
	got := d.kubectl("get", "nodes", "-o", `jsonpath={range .items[*]}{.metadata.name} {.status.addresses[?(@.type=="InternalIP")].address} {.spec.podCIDR}{"\n"}{end}`)
	for _, want := range []string{"master01 192.168.10.101 10.128.", "node01 192.168.20.101 10.128."} {
		if !strings.Contains(got, want) {
			d.t.Errorf("no %q in\n%s", want, got)
		}
	}
}

// gone checks that reset leaves the hosts as they were.
func (d *desk) gone() {
	d.t.Helper()
	d.mustKubeinit("reset", "--yes")
	if left := kubelab.DiffAll(d.before, d.snapshots()); len(left) > 0 {
		d.t.Errorf("reset leaves:\n%s", strings.Join(left, "\n"))
	}
	d.await(30*time.Second, "gateways are as before", func() (string, bool) { // the others hear of it a moment later
		left := slices.DeleteFunc(kubelab.DiffAll(d.mesh, d.gateways()), ofAGrant)
		return strings.Join(left, "\n"), len(left) == 0
	})
}

// ofAGrant tells whether a difference is meshd's own way to a site: what a gateway was
// granted stays so, and it announces all of that. It leads there by its device, which has an
// address out of what is granted, or nowhere. Routes to nodes have the device of the LAN.
func ofAGrant(line string) bool {
	return strings.Contains(line, ` comment "planetmesh `) || strings.Contains(line, " proto 109 ") && !strings.Contains(line, " dev eth") ||
		strings.Contains(line, " addresses: pm0 ") || strings.Contains(line, " dev pm0 table 255 ")
}

func TestKilledAfterEveryPhaseApplyEndsTheSame(t *testing.T) {
	d := newDesk(t)
	d.killWhileMeasuring()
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
		if !d.applyUntil(words...) {
			t.Error("it ended before")
		}
	}
	d.mustKubeinit("apply", "--yes", "--break-lock")
	d.complete()
	d.gone()
}

func TestPlanIsWhatApplyDoesAndChangesNothing(t *testing.T) {
	d := newDesk(t)
	d.mustKubeinit("plan", "-o", "plan.json")
	if changed := kubelab.DiffAll(d.before, d.snapshots()); len(changed) > 0 {
		t.Errorf("plan changes:\n%s", strings.Join(changed, "\n"))
	}
	if code, out := d.kubeinit("check"); code != 0 {
		t.Errorf("check of a clean laboratory: exit code %d\n%s", code, out)
	}
	if changed := kubelab.DiffAll(d.before, d.snapshots()); len(changed) > 0 {
		t.Errorf("check changes:\n%s", strings.Join(changed, "\n"))
	}
	d.applyAsPlanned("plan.json")
	d.complete()
	if code, out := d.kubeinit("apply", "--plan", "plan.json"); code == 0 || !strings.Contains(out, "is out of date") {
		t.Errorf("an old plan: exit code %d\n%s", code, out)
	}
	if code, out := d.kubeinit("status"); code != 0 || !strings.Contains(out, "voter") {
		t.Errorf("status: exit code %d\n%s", code, out)
	}
	d.reported()
	d.refusesUpgrade()
	d.gone()
}

// applyAsPlanned applies a plan that was kept, and compares what was changed with
// what it says.
func (d *desk) applyAsPlanned(file string) {
	d.t.Helper()
	kept, err := plan.DecodeFile([]byte(d.operatorFile(file)))
	if err != nil {
		d.t.Fatal(err)
	}
	planned := map[string][]phase.Change{}
	for _, s := range kept.Steps {
		for _, c := range s.Changes {
			planned[s.ID] = append(planned[s.ID], phase.Change(c))
		}
	}
	var last struct {
		Kind   string       `json:"kind"`
		Result phase.Result `json:"result"`
	}
	for line := range strings.Lines(d.mustKubeinit("apply", "--plan", file, "--json")) {
		if strings.Contains(line, `"kind":"result"`) {
			if err := json.Unmarshal([]byte(line), &last); err != nil {
				d.t.Fatal(err)
			}
		}
	}
	if diff := cmp.Diff(planned, last.Result.Changes()); diff != "" {
		d.t.Errorf("changes, planned (-) and made (+):\n%s", diff)
	}
	d.t.Logf("%d steps made the %d changes that were planned", len(planned), kept.Changes())
}

// reported checks what is kept of the run that built the cluster, and of the one
// after it that changed nothing.
func (d *desk) reported() {
	d.t.Helper()
	built, last := d.mustKubeinit("report", "--run", "1"), d.mustKubeinit("report")
	d.t.Logf("report:\n%s", built)
	if !strings.HasPrefix(built, "run 1 of planet: done after ") || strings.Contains(built, ", 0 changes") {
		d.t.Errorf("the run that built the cluster:\n%s", built)
	}
	if !strings.HasPrefix(last, "run 2 of planet: done after ") || !strings.Contains(last, ", 0 changes") {
		d.t.Errorf("the last run:\n%s", last)
	}
	version := strings.TrimPrefix(d.world.Assets().Version(), "v")
	for _, want := range []string{
		"\nmaster01  site10  control-plane  ", "\nnode01    site20  worker  ", "\nconnect ", "\nmatrix ", "\ndecide ", "\nplan ", "\nprepare ", "\nproxy ", "\ninit ", "\njoin ", "\npodnet ",
		"\npolicy ", "\nprove ", "\nwhole ", "\nKubernetes  " + version + "\n", "\nround trip, ms", "\npath MTU, bytes", "\nfirst host ", "kubeinit reset -f cluster.yaml node01\n", "kubeinit reset -f cluster.yaml --yes\n",
	} {
		if !strings.Contains(built, want) {
			d.t.Errorf("no %q in\n%s", want, built)
		}
	}
}

// refusesUpgrade checks that the inventory may not want another version than that of
// the cluster, and that the steps of kubeadm are named.
func (d *desk) refusesUpgrade() {
	d.t.Helper()
	version := strings.TrimPrefix(d.world.Assets().Version(), "v")
	text := forVersion(d.world.Assets().Version())
	is, other, want := "1.34", "1.35", []string{
		"the cluster has Kubernetes " + version + ", and the inventory wants 1.35", "kubeinit upgrade",
	}
	if strings.HasPrefix(version, "1.37.") {
		is, other, want = "1.37", "1.36", []string{"and the inventory wants 1.36, which is older"}
	}
	d.writeInventory(bytes.Replace(text, []byte("version: "+strconv.Quote(is)), []byte("version: "+strconv.Quote(other)), 1))
	defer d.writeInventory(text)
	for _, args := range [][]string{{"plan"}, {"apply", "--yes"}, {"apply", "--yes", "--redecide"}} {
		code, out := d.kubeinit(args...)
		if code != 3 {
			d.t.Errorf("kubeinit %s: exit code %d\n%s", strings.Join(args, " "), code, out)
		}
		for _, w := range want {
			if !strings.Contains(out, w) {
				d.t.Errorf("kubeinit %s: no %q in\n%s", strings.Join(args, " "), w, out)
			}
		}
	}
}

func TestWorkerThatFailsIsUndoneAlone(t *testing.T) {
	d := newDesk(t)
	const fails = "#!/bin/sh\n/usr/bin/kubeadm \"$@\" || exit\n[ \"$1\" != join ] || { echo the disk is on fire >&2; exit 7; }\n"
	node := d.world.Host("node01")
	if err := node.WriteFile(t.Context(), "/usr/local/bin/kubeadm", []byte(fails), 0o755); err != nil {
		t.Fatal(err)
	}
	code, out := d.kubeinit("apply", "--yes")
	if code != 1 {
		t.Fatalf("exit code %d\n%s", code, out)
	}
	for _, want := range []string{"failed: join/node01/kubeadm on node01", "exit status: 7", "the disk is on fire", "rolled back: join/node01/kubeadm"} {
		if !strings.Contains(out, want) {
			t.Errorf("no %q in\n%s", want, out)
		}
	}
	if kept := d.mustKubeinit("report"); !strings.HasPrefix(kept, "run 1 of planet: failed after ") || !strings.Contains(kept, "    rolled back: join/node01/kubeadm") {
		t.Errorf("report of it:\n%s", kept)
	}
	if got := strings.Fields(d.kubectl("get", "nodes", "-o", "name")); !slices.Equal(got, []string{"node/master01"}) {
		t.Errorf("nodes %q, want master01 alone", got)
	}
	if out, err := node.Exec(t.Context(), "sh", "-c", "ls -A /etc/kubernetes /var/lib/kubelet 2>/dev/null; ip link show pmpods0 2>/dev/null; true"); err != nil || strings.Contains(out, "conf") || strings.Contains(out, "pmpods0") {
		t.Errorf("the worker has %q, %v", out, err)
	}
	if _, err := node.Exec(t.Context(), "rm", "/usr/local/bin/kubeadm"); err != nil {
		t.Fatal(err)
	}
	d.mustKubeinit("apply", "--yes")
	d.complete()
	d.gone()
}

// TestControlPlaneThatFailsOnceTriesAgain: its first join ends with an error when it is a
// member of etcd already. What that left must not be in the way of the second.
func TestControlPlaneThatFailsOnceTriesAgain(t *testing.T) {
	d := newWorld(t, kubelab.Options{Hosts: []string{"master01", "master02", "node01"}})
	d.writeInventory(append(forVersion(d.world.Assets().Version()), "  - {name: master02, site: site10, nodeIP: 192.168.10.102, roles: [control-plane]}\n"...))
	const failsOnce = "#!/bin/sh\n/usr/bin/kubeadm \"$@\" || exit\n[ \"$1\" != join ] || [ -e /root/failed ] || { touch /root/failed; echo the members take their time >&2; exit 7; }\n"
	plane := d.world.Host("master02")
	if err := plane.WriteFile(t.Context(), "/usr/local/bin/kubeadm", []byte(failsOnce), 0o755); err != nil {
		t.Fatal(err)
	}
	if out := d.mustKubeinit("apply", "--yes"); !strings.Contains(out, "try 1 of 3: ") {
		t.Errorf("it did not fail once:\n%s", out)
	}
	if _, err := plane.Exec(t.Context(), "rm", "/usr/local/bin/kubeadm", "/root/failed"); err != nil {
		t.Fatal(err)
	}
	if members := strings.Count(d.etcdctl("master01", "member", "list"), ", started, "); members != 2 {
		t.Errorf("%d members of etcd have started, want 2", members)
	}
	d.complete()
	d.gone()
}
