//go:build e2ekube

package e2etest

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// cluster is a set of laboratory machines, and the operator who runs kubeinit on them.
type cluster struct {
	t              *testing.T // the running test or scenario
	world          *kubelab.World
	before         map[string]string // snapshots of the hosts before the installation
	gatewaysBefore map[string]string

	fresh          bool   // the hosts began without packages, and have mesh: node
	used           bool   // a scenario has run since the last reset
	installed      bool   // all hosts of the inventory have joined
	previousBackup string // the backup that the last reset saved
}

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

// These lines add a host to twoHosts.
const (
	master02 = "  - {name: master02, site: site10, nodeIP: 192.168.10.102, roles: [control-plane]}\n"
	node02   = "  - {name: node02, site: site20, nodeIP: 192.168.20.102, roles: [worker]}\n"
)

// twoHostInventory returns twoHosts for a version of Kubernetes.
func twoHostInventory(version string) []byte {
	plugin, minor := "io.containerd.grpc.v1.cri", version[1:strings.LastIndexByte(version, '.')]
	if minor == "1.37" {
		plugin = "io.containerd.cri.v1.runtime"
	}
	return fmt.Appendf(nil, twoHosts, minor, plugin)
}

// inventoryWith returns twoHosts with further hosts.
func (c *cluster) inventoryWith(hosts ...string) string {
	return string(twoHostInventory(c.world.Assets().Version())) + strings.Join(hosts, "")
}

// newTwoHosts starts the machines of twoHosts and their mesh.
func newTwoHosts(t *testing.T) *cluster {
	t.Helper()
	c := newCluster(t, kubelab.Options{Hosts: []string{"master01", "node01"}})
	c.writeInventory(twoHostInventory(c.world.Assets().Version()))
	return c
}

// newTutorialCluster starts fresh hosts, and writes the tutorial's inventory for all of them.
func newTutorialCluster(t *testing.T, hosts ...string) *cluster {
	t.Helper()
	w, err := kubelab.Start(t.Context(), kubelab.Options{Hosts: hosts, Routed: true, Logf: t.Logf})
	if err != nil {
		t.Fatal(err)
	}
	c := clusterIn(t, w)
	c.fresh = true
	c.before = c.snapshots()
	c.gatewaysBefore = c.gatewaySnapshots()
	c.writeInventory([]byte(w.TutorialInventory(hosts...)))
	return c
}

// newCluster starts machines and their mesh, and does not install Kubernetes. containerd has the distribution's
// configuration.
func newCluster(t *testing.T, o kubelab.Options) *cluster {
	t.Helper()
	o.Meshd, o.Containerd, o.Logf = program(t, "meshd"), kubelab.ContainerdStock, t.Logf
	w, err := kubelab.Start(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	c := clusterIn(t, w)
	if err := w.StartMesh(t.Context(), "acme"); err != nil {
		t.Fatal(err)
	}
	c.before, c.gatewaysBefore = c.snapshots(), c.gatewaySnapshots()
	return c
}

// clusterIn stops the laboratory when the test ends, and collects the logs after a failure.
func clusterIn(t *testing.T, w *kubelab.World) *cluster {
	t.Helper()
	t.Cleanup(func() {
		if t.Failed() {
			dir, err := os.MkdirTemp("", "kubeinit-"+t.Name()+"-")
			t.Logf("the logs of all hosts are in %s (%v): %v", dir, err, w.Collect(context.WithoutCancel(t.Context()), dir))
		}
		if err := w.Close(); err != nil {
			t.Error(err)
		}
		if left := w.Leftovers(); len(left) > 0 {
			t.Errorf("left over: %q", left)
		}
	})
	return &cluster{t: t, world: w}
}

func (c *cluster) snapshots() map[string]string {
	c.t.Helper()
	s, err := c.world.Snapshots(c.t.Context())
	if err != nil {
		c.t.Fatal(err)
	}
	return s
}

func (c *cluster) gatewaySnapshots() map[string]string {
	c.t.Helper()
	s, err := c.world.RouterSnapshots(c.t.Context())
	if err != nil {
		c.t.Fatal(err)
	}
	for name := range s {
		s[name] = tablesOfMeshd.ReplaceAllString(s[name], "")
	}
	return s
}

// tablesOfMeshd matches the nftables tables of a gateway. Their rules follow the grants, which reset does not revoke.
var tablesOfMeshd = regexp.MustCompile(`(?ms)^table inet planetmesh-.*?^}\n`)

func (c *cluster) powerOff(host string) {
	c.t.Helper()
	if err := c.world.Host(host).PowerOff(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) powerOn(host string) {
	c.t.Helper()
	if err := c.world.Host(host).PowerOn(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
}

// nodeDeadline bounds the waits that include a timer of about a minute, such as the node monitor's grace period.
const nodeDeadline = 2 * testwait.Deadline

// await is testwait.UntilWithin for a condition that starts a program on a host. Such a condition is checked only
// once a second, so that polling does not take the CPU from the cluster.
func (c *cluster) await(limit time.Duration, what string, check func() (state string, ok bool)) {
	c.t.Helper()
	var next time.Time
	testwait.UntilWithin(c.t, limit, func() error {
		time.Sleep(time.Until(next))
		next = time.Now().Add(time.Second)
		if state, ok := check(); !ok {
			return fmt.Errorf("still waiting until %s: %s", what, state)
		}
		return nil
	})
}

func (c *cluster) awaitNodesReady() {
	c.t.Helper()
	c.kubectl("wait", "--for=condition=Ready", "nodes", "--all", "--timeout="+nodeDeadline.String())
}

// assertConverged checks that another apply changes nothing, and that the nodes are Ready with the planned addresses.
func (c *cluster) assertConverged() {
	c.t.Helper()
	if out := c.mustKubeinit("apply", "--yes"); !strings.Contains(out, " 0 changes") {
		c.t.Errorf("another apply:\n%s", out)
	}
	c.awaitNodesReady()
	got := c.kubectl("get", "nodes", "-o", `jsonpath={range .items[*]}{.metadata.name} {.status.addresses[?(@.type=="InternalIP")].address} {.spec.podCIDR}{"\n"}{end}`)
	for _, want := range []string{"master01 192.168.10.101 10.64.", "node01 192.168.20.101 10.64."} {
		if c.fresh {
			want = strings.Replace(want, "192.168.", "10.77.", 1)
		}
		if !strings.Contains(got, want) {
			c.t.Errorf("no %q in\n%s", want, got)
		}
	}
}

// resetAndAssertClean resets the cluster, and compares hosts and gateways with their snapshots.
func (c *cluster) resetAndAssertClean() {
	c.t.Helper()
	out := c.mustKubeinit("reset", "--yes")
	c.installed, c.used = false, false
	if _, rest, found := strings.Cut(out, "saved a backup for kubeinit restore: "); found {
		c.previousBackup, _, _ = strings.Cut(rest, "\n")
	}
	left := kubelab.DiffAll(c.before, c.snapshots())
	if c.fresh {
		left = slices.DeleteFunc(left, kubelab.IsSystemState)
	}
	if len(left) > 0 {
		c.t.Errorf("reset leaves:\n%s", strings.Join(left, "\n"))
	}
	c.await(testwait.Deadline, "gateways are as before", func() (string, bool) { // withdrawn routes take a moment to propagate
		left := slices.DeleteFunc(kubelab.DiffAll(c.gatewaysBefore, c.gatewaySnapshots()), belongsToGrant)
		return strings.Join(left, "\n"), len(left) == 0
	})
}

// belongsToGrant reports whether a difference between snapshots follows from a grant, which reset does not revoke.
// meshd keeps the routes and the address of a granted prefix. Routes to nodes use the LAN interface, and must be
// removed.
func belongsToGrant(line string) bool {
	return strings.Contains(line, " proto 109 ") && !strings.Contains(line, " dev eth") ||
		strings.Contains(line, " addresses: pm0 ") || strings.Contains(line, " dev pm0 table 255 ")
}
