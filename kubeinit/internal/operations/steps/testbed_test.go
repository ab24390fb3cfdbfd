package steps

import (
	"bytes"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/isolation"
)

func TestNodeOfATestBedHasItsPluginBeforeItGetsPods(t *testing.T) {
	in := newInput(t, func(i *inventory.Inventory) { i.Cluster.Testbed = true })
	if _, err := All(in); err == nil {
		t.Error("steps without an image of planet-agent")
	}
	in.Agent = map[string]action.Images{}
	for _, h := range in.Inventory.Nodes() {
		in.Agent[h.Name] = action.Images{Name: "planet-agent", Refs: []string{"localhost/planet-agent:1"}}
	}
	all := mustAll(t, in)
	for _, h := range in.Inventory.Nodes() {
		prefix := "podnet/" + h.Name + "/"
		has := func(id string) bool { return slices.ContainsFunc(all, func(s phase.Step) bool { return s.ID == id }) }
		if !has("prepare/"+h.Name+"/planet-agent") || !has(prefix+"tenants") || has(prefix+"tenant-expiry") != h.Is(inventory.ControlPlane) {
			t.Errorf("%s has the steps %v", h.Name, of(all, h.Name))
		}
		conflist := all[slices.IndexFunc(all, func(s phase.Step) bool { return s.ID == prefix+"10-planetmesh.conflist" })]
		if !slices.Contains(conflist.Needs, prefix+"tenant-plugin") {
			t.Errorf("%s needs only %v", conflist.ID, conflist.Needs)
		}
	}
	files, err := podnet.Files(podnet.NetworkOf(in.Inventory, in.Decisions), "node01")
	if err != nil || !bytes.Contains(files[len(files)-1].Data, []byte(podnet.TenantPlugin)) {
		t.Errorf("the CNI configuration lacks the plug-in: %v", err)
	}
}

func TestTestBedIsNotRemovedWhileItIsInUse(t *testing.T) {
	const none, one, alice = `{"items":[]}`, `{"items":[{}]}`, `{"items":[{"metadata":{"name":"tenant-alice","labels":{"planetmesh.io/tenant":"alice"}}}]}`
	for _, tt := range []struct{ name, roles, tenants, planets, want string }{
		{"unused", one, none, "", "removed"},
		{"installed by kubectl planet", none, none, " default/earth", ""},
		{"with a tenant", one, alice, "", "the cluster has tenants: alice"},
		{"with a Planet", one, none, " default/earth", "the cluster has Planets: default/earth"},
	} {
		h := kubetest.NewPlane(t, "master01")
		h.OnOutput("kubectl * get clusterroles *", tt.roles)
		h.OnOutput("kubectl * get namespaces *", tt.tenants)
		h.OnOutput("kubectl * get resourcequotas *", none)
		h.OnOutput("kubectl * get crd *", "customresourcedefinition/planets")
		h.OnOutput("kubectl * get planets.planetmesh.io *", tt.planets)
		api := kube.NewClient(kubetest.Planes(h))
		got := ""
		if changes, err := (&noTestbed{api}).Observe(t.Context(), h); err != nil {
			got = err.Error()
		} else if len(changes) > 0 {
			got = changes[0].To
		}
		if !strings.HasSuffix(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
		node := hosttest.NewFake("node01")
		if err := node.WriteFile(t.Context(), isolation.ConfigFile, nil, 0o644); err != nil {
			t.Fatal(err)
		}
		if _, err := (&noTestbedNode{api: api}).Observe(t.Context(), node); (err != nil) != (tt.tenants == alice) {
			t.Errorf("%s: a node's step says %v", tt.name, err)
		}
	}
}

func TestAgentArchiveIsAnImageOfAGoProgram(t *testing.T) {
	if _, err := NewAgentArchive(Program(kubetest.Program())); err == nil {
		t.Error("three bytes make an image")
	}
	images, err := NewAgentArchive(Program{Open: func() (io.ReadCloser, error) { return os.Open(os.Args[0]) }})
	if err != nil {
		t.Fatal(err)
	}
	archive, err := images.Open()
	if err != nil {
		t.Fatal(err)
	}
	if names, err := bundle.ArchiveImages(archive); err != nil || !slices.Equal(names, images.Refs) {
		t.Errorf("the archive has %v (%v), want %v", names, err, images.Refs)
	}
}
