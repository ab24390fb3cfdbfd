// Package kubetest has the fixtures that tests of cluster operations share: the reference
// inventory, fake control planes, a CA and a bundle.
package kubetest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// Cluster is an inventory with a fake for each host. Decisions are the values that kubeinit derives from the inventory and
// from measurements, such as etcd's timers, the MTU and the pod ranges.
type Cluster struct {
	Inventory *inventory.Inventory
	Decisions plan.Decisions
	Hosts     map[string]host.Host
}

// Reference returns the inventory reference.yaml of package inventory, with a round-trip
// time of 10 ms between all nodes. change, which may be nil, edits the inventory first.
func Reference(t testing.TB, change func(*inventory.Inventory)) Cluster {
	t.Helper()
	file := "../../model/inventory/testdata/reference.yaml"
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	inv, err := inventory.Parse(file, text)
	if err != nil {
		t.Fatal(err)
	}
	inv.Cluster.Version = "1.34.4"
	if change != nil {
		change(inv)
	}
	c := Cluster{Inventory: inv, Hosts: map[string]host.Host{}}
	// seen stands in for the facts and measurements that the preflight checks would collect.
	seen := plan.Observed{Hosts: map[string]plan.HostFacts{}, Offered: "1.34.4"}
	for _, h := range inv.Hosts {
		c.Hosts[h.Name] = hosttest.NewFake(h.Name)
	}
	for _, a := range inv.Nodes() {
		seen.Hosts[a.Name] = plan.HostFacts{Kubernetes: "1.34.4", LinkMTU: 1500}
		for _, b := range inv.Nodes() {
			if a != b {
				seen.Pairs = append(seen.Pairs, plan.Pair{From: a.Name, To: b.Name, P50: 10e6, P99: 12e6, Probes: 200, MTU: 1420})
			}
		}
	}
	var verdicts []plan.Verdict
	c.Decisions, verdicts = plan.Decide(inv, seen, nil, plan.Options{})
	for _, v := range verdicts {
		t.Log(v)
	}
	return c
}

// Inventory is the reference inventory with kubeinit's API proxy as the endpoint.
func Inventory(t *testing.T) *inventory.Inventory {
	t.Helper()
	return Reference(t, func(i *inventory.Inventory) { i.Cluster.Endpoint = inventory.EndpointProxy }).Inventory
}

// Containerd returns version 1.6.20 for each node.
func (c Cluster) Containerd() map[string]semver.Version {
	all := map[string]semver.Version{}
	for _, h := range c.Inventory.Nodes() {
		all[h.Name] = semver.Version{Major: 1, Minor: 6, Patch: 20}
	}
	return all
}

// Program returns a stand-in for the kubeinit binary.
func Program() action.Content {
	return action.Content{SHA256: strings.Repeat("ab", 32), Size: 3, Open: func() (io.ReadCloser, error) {
		return io.NopCloser(strings.NewReader("abc")), nil
	}}
}

// Planes returns the arguments of kube.NewClient for a cluster of these control planes,
// which have the addresses 192.0.2.1, 192.0.2.2 and so on.
func Planes(planes ...host.Host) (inv *inventory.Inventory, hosts map[string]host.Host, first string) {
	inv, hosts = &inventory.Inventory{}, map[string]host.Host{}
	address := netip.MustParseAddr("192.0.2.1")
	for _, h := range planes {
		inv.Hosts = append(inv.Hosts, inventory.Host{Name: h.Name(), NodeIP: address, Roles: []inventory.Role{inventory.ControlPlane}})
		hosts[h.Name()] = h
		address = address.Next()
	}
	return inv, hosts, ""
}

// NewPlane returns a fake control plane that has admin.conf, and whose API is ready.
func NewPlane(t testing.TB, name string) *hosttest.Fake {
	t.Helper()
	h := hosttest.NewFake(name)
	if err := h.WriteFile(t.Context(), "/etc/kubernetes/admin.conf", []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	h.OnOutput("kubectl * get --raw /readyz", "ok")
	return h
}

// Exits scripts a command that prints text to standard error and exits with code.
func Exits(code int, text string) func(context.Context, hosttest.Call) hosttest.Result {
	return func(context.Context, hosttest.Call) hosttest.Result {
		return hosttest.Result{Stderr: text + "\n", Code: code}
	}
}

// Calls counts the kubectl commands on a host that contain words.
func Calls(h *hosttest.Fake, words string) (n int) {
	for _, c := range h.Calls() {
		if strings.HasPrefix(c, "kubectl") && strings.Contains(c, words) {
			n++
		}
	}
	return n
}

// EtcdManifest is the beginning of what kubeadm 1.34 writes.
const EtcdManifest = `apiVersion: v1
kind: Pod
metadata:
  name: etcd
spec:
  containers:
  - command:
    - etcd
    - --advertise-client-urls=https://192.168.10.101:2379
    - --election-timeout=1000
    - --heartbeat-interval=100
    - --name=master01
    image: registry.k8s.io/etcd:3.6.5-0
`

// WithIntent returns a context in which a test may call the Apply method of a phase.Action. An action refuses to change a
// host unless the context has a journal.Intent, in which the action can record its rollback.
func WithIntent(t *testing.T) context.Context {
	t.Helper()
	return journal.With(t.Context(), &journal.Intent{})
}

// CompareSteps compares steps with testdata/NAME.txt. If the variable UPDATE is set, it writes that file first.
func CompareSteps(t *testing.T, name string, all []phase.Step) {
	t.Helper()
	var got bytes.Buffer
	for _, s := range all {
		fmt.Fprintf(&got, "%s: %v", s.ID, s.Action)
		if len(s.Needs) > 0 {
			fmt.Fprintf(&got, " <- %s", strings.Join(s.Needs, " "))
		}
		if s.Retry > 0 {
			fmt.Fprintf(&got, " (tried again %d times)", s.Retry)
		}
		got.WriteByte('\n')
	}
	file := filepath.Join("testdata", name+".txt")
	if os.Getenv("UPDATE") != "" {
		if err := os.WriteFile(file, got.Bytes(), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), got.String()); diff != "" {
		t.Errorf("steps: -want +got:\n%s", diff)
	}
}

// BehindOpenVPN replaces the gateway of site30 in the reference inventory by an OpenVPN router that is attached to gw10.
func BehindOpenVPN(i *inventory.Inventory) {
	s := i.Site("site30")
	s.Mesh, s.Gateways, s.Via = inventory.MeshOpenVPN, nil, "gw10"
	s.Router = inventory.Router{Address: netip.MustParseAddr("192.168.30.1"), Interface: "vtun10"}
	i.Hosts = slices.DeleteFunc(i.Hosts, func(h inventory.Host) bool { return h.Name == "gw30" })
}
