package steps

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// patchOf returns the patch that the inventory has for a Node.
func patchOf(t *testing.T, in Input, name, node string) (patch, diffs string) {
	t.Helper()
	var is kubeobj.Node
	if err := json.Unmarshal([]byte(node), &is); err != nil {
		t.Fatal(err)
	}
	text, list := (&Builder{in: in}).nodeObject(in.Inventory.Host(name)).patch(&is)
	return string(text), strings.Join(list, ", ")
}

// flannel and Kilo read spec.podCIDR, and allocate-node-cidrs is off.
func TestNodesHaveAPodRangeWithEveryCNI(t *testing.T) {
	for _, mode := range []string{inventory.CNIRoutes, inventory.CNIManifest, inventory.CNINone} {
		in := newInput(t, func(i *inventory.Inventory) { i.Cluster.CNI.Mode = mode })
		if patch, _ := patchOf(t, in, "node01", `{}`); !strings.Contains(patch, `"podCIDR":"10.`) {
			t.Errorf("cni %s: %s", mode, patch)
		}
		if patch, _ := patchOf(t, in, "node01", `{"spec":{"podCIDR":"10.9.9.0/24"}}`); strings.Contains(patch, "podCIDR") {
			t.Errorf("cni %s: a range is changed: %s", mode, patch)
		}
	}
}

func TestLabelsAndTaintsOfTheInventoryReachARunningNode(t *testing.T) {
	in := newInput(t, func(i *inventory.Inventory) {
		i.Site("site20").Region, i.Site("site20").Zone = "ng", "lagos-2"
		i.Host("node01").Labels = map[string]string{"disk": "nvme"}
		i.Host("node01").Taints = []inventory.Taint{{Key: "gpu", Effect: "NoSchedule"}}
	})
	patch, diffs := patchOf(t, in, "node01", `{"metadata": {"resourceVersion": "7", "annotations": {"kubeinit/managed": "old old:NoSchedule"},
		"labels": {"old": "x", "theirs": "x", "topology.kubernetes.io/region": "ng", "topology.kubernetes.io/zone": "lagos-1"}},
		"spec": {"podCIDR": "10.9.9.0/24", "taints": [{"key": "old", "effect": "NoSchedule"}, {"key": "theirs", "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z"}]}}`)
	if want := "label disk=nvme, label topology.kubernetes.io/zone=lagos-2, label old-, taint gpu=:NoSchedule, taint old:NoSchedule-"; diffs != want {
		t.Errorf("got %s\nwant %s", diffs, want)
	}
	for _, want := range []string{
		`"labels":{"disk":"nvme","old":null,"topology.kubernetes.io/zone":"lagos-2"}`, `"resourceVersion":"7"`,
		`"taints":[{"key":"theirs","effect":"NoExecute","timeAdded":"2026-01-01T00:00:00Z"},{"key":"gpu","effect":"NoSchedule"}]`,
	} {
		if !strings.Contains(patch, want) {
			t.Errorf("no %s in %s", want, patch)
		}
	}
}

func TestGeographyReachesARunningNodeAndLeavesIt(t *testing.T) {
	in := newInput(t, func(i *inventory.Inventory) {
		i.Site("site20").Geography = inventory.Geography{Continent: "africa", Country: "NG"}
		i.Host("node01").Labels = map[string]string{"planetmesh/country": "GH"}
	})
	_, diffs := patchOf(t, in, "node01", `{"metadata": {"annotations": {"kubeinit/managed": "planetmesh/latitude"}, "labels": {"planetmesh/latitude": "n6.45"}}}`)
	for _, want := range []string{"label planetmesh/continent=africa", "label planetmesh/country=GH", "label planetmesh/latitude-"} {
		if !strings.Contains(diffs, want) {
			t.Errorf("no %s in %s", want, diffs)
		}
	}
}

func TestPlanSaysThatATaintEvictsPods(t *testing.T) {
	in := newInput(t, func(i *inventory.Inventory) {
		i.Host("node01").Taints = []inventory.Taint{{Key: "gpu", Effect: "NoExecute"}}
	})
	if _, diffs := patchOf(t, in, "node01", `{}`); !strings.Contains(diffs, "taint gpu=:NoExecute (EVICTS") {
		t.Error(diffs)
	}
}

// Read as a Node, the patch for an empty Node is the Node that it leads to.
func TestControlPlaneGetsItsRoleBackAndThenMatches(t *testing.T) {
	in := newInput(t, nil)
	patch, diffs := patchOf(t, in, "master01", `{}`)
	if !strings.Contains(diffs, "label node-role.kubernetes.io/control-plane=") || !strings.Contains(diffs, "taint node-role.kubernetes.io/control-plane=:NoSchedule") {
		t.Error(diffs)
	}
	if _, diffs := patchOf(t, in, "master01", patch); diffs != "" {
		t.Errorf("afterwards: %s", diffs)
	}
}

func TestCoreDNSIsScaledWhenAllSitesHaveNodes(t *testing.T) {
	all := mustAll(t, newInput(t, nil))
	needs := all[slices.IndexFunc(all, func(s phase.Step) bool { return s.ID == "policy/master01/coredns" })].Needs
	if !slices.Contains(needs, "policy/master01/node-node04") || !slices.Contains(needs, "podnet/") {
		t.Errorf("needs %q", needs)
	}
}

// A node that has just joined is no target for a replica until its verification has seen the node ready.
func TestCoreDNSIsSpreadWhenAllNodesAreVerified(t *testing.T) {
	all := mustAll(t, newInput(t, nil))
	needs := all[slices.IndexFunc(all, func(s phase.Step) bool { return s.ID == "prove/master01/coredns-spread" })].Needs
	if !slices.Contains(needs, "prove/") {
		t.Errorf("needs %q", needs)
	}
}

func TestCoreDNSMovesToAZoneWithoutAReplica(t *testing.T) {
	const ready = `"status":{"conditions":[{"type":"Ready","status":"True"}]}`
	const notReady = `{"taints":[{"key":"node.kubernetes.io/not-ready","effect":"NoSchedule"}]}`
	for name, tt := range map[string]struct {
		spec            string        // keeps pods away from node b
		lasts           time.Duration // until node b takes pods
		firstFails      bool          // the first replica is not ready from then on
		oneZone         bool
		thirdIsDown     bool // a further replica is on a node that is down
		moves, warnings int
	}{
		"free":                        {spec: `{}`, moves: 1},
		"one zone":                    {spec: `{}`, oneZone: true, moves: 1},
		"another node is down":        {spec: `{}`, thirdIsDown: true, moves: 1},
		"full":                        {spec: `{}`, lasts: time.Hour, moves: 3, warnings: 1},
		"cordoned":                    {spec: `{"unschedulable":true}`, lasts: time.Hour},
		"tainted":                     {spec: `{"taints":[{"key":"gpu","effect":"NoSchedule"}]}`, lasts: time.Hour},
		"just ready":                  {spec: notReady, lasts: 10 * time.Second, moves: 1},
		"taint not-ready stays":       {spec: notReady, lasts: time.Hour, warnings: 1},
		"replica fails while waiting": {spec: notReady, lasts: 10 * time.Second, firstFails: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			h, second, warnings := kubetest.NewPlane(t, "master01"), "a", 0
			node := `{"metadata":{"name":%q,"labels":{"topology.kubernetes.io/zone":%[1]q}},"spec":%s,` + ready + `}`
			if tt.oneZone {
				node = strings.Replace(node, `zone":%[1]q`, `zone":"z"`, 1)
			}
			free := time.Now().Add(tt.lasts)
			nodes, pods := `{"items":[`, `{"items":[`
			if tt.thirdIsDown {
				nodes += `{"metadata":{"name":"c"},"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}},`
				pods += `{"spec":{"nodeName":"c"}},`
			}
			h.On("kubectl * get nodes *", func(context.Context, hosttest.Call) hosttest.Result {
				spec := "{}"
				if time.Now().Before(free) {
					spec = tt.spec
				}
				return hosttest.Result{Stdout: nodes + fmt.Sprintf(node, "a", "{}") + "," + fmt.Sprintf(node, "b", spec) + `]}`}
			})
			h.On("kubectl * get pods *", func(context.Context, hosttest.Call) hosttest.Result {
				first := ready
				if tt.firstFails && !time.Now().Before(free) {
					first = `"status":{}`
				}
				return hosttest.Result{Stdout: pods + `{"spec":{"nodeName":"a"},` + first +
					`},{"metadata":{"name":"two"},"spec":{"nodeName":"` + second + `"},` + ready + `}]}`}
			})
			h.On("kubectl * delete pod two *", func(context.Context, hosttest.Call) hosttest.Result {
				if !time.Now().Before(free) {
					second = "b"
				}
				return hosttest.Result{}
			})
			s := &dnsSpread{api: kube.NewClient(kubetest.Planes(h)), warn: func(string) { warnings++ }, replaced: new(atomic.Bool)}
			s.replaced.Store(tt.firstFails) // so that the wait is part of Apply
			changes, err := s.Observe(t.Context(), h)
			if err == nil && len(changes) > 0 {
				err = s.Apply(t.Context(), h, func(string) {})
			}
			if moves := kubetest.Calls(h, "delete pod"); err != nil || moves != tt.moves || warnings != tt.warnings {
				t.Errorf("%s: %d moves, %d warnings, %v", name, moves, warnings, err)
			}
		})
	}
}

func TestRemovedAddonsStayRemoved(t *testing.T) {
	h := kubetest.NewPlane(t, "master01")
	h.On("kubectl * diff *", kubetest.Exits(2, `The Deployment "coredns" is invalid`))
	h.On("kubectl * get configmap *", kubetest.Exits(1, "Error from server (NotFound)"))
	h.OnOutput("kubectl * --ignore-not-found -o name", "")
	b := &Builder{in: newInput(t, nil), api: kube.NewClient(kubetest.Planes(h))}
	for _, a := range []phase.Action{b.CoreDNS(), b.ZoneLocalDNS(), b.KubeadmConfig(), &configMap{api: b.api, name: "kube-proxy", daemons: "kube-proxy"}} {
		if changes, err := a.Observe(t.Context(), h); err != nil || len(changes) > 0 {
			t.Errorf("%s: %v, %v", a, changes, err)
		}
	}
}

func TestPlanOfANewClusterListsThePlacementOfCoreDNS(t *testing.T) {
	in := newInput(t, nil)
	p, _ := (&phase.Executor{Hosts: in.Hosts}).Plan(t.Context(), mustAll(t, in))
	if !slices.ContainsFunc(p.Steps, func(s phase.PlanStep) bool { return s.ID == "prove/master01/coredns-spread" && len(s.Changes) == 1 }) {
		t.Error("apply may move a replica, and the plan does not say so")
	}
}
