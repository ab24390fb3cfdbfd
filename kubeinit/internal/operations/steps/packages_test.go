package steps

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// of are the steps of a host in phase prepare, by their short names.
func of(all []phase.Step, host string) (names []string) {
	for _, s := range all {
		if name, ok := strings.CutPrefix(s.ID, "prepare/"+host+"/"); ok {
			names = append(names, name)
		}
	}
	return names
}

func TestImagesComeAfterTheRuntimeAndTheRuntimeAfterItsProgram(t *testing.T) {
	in := newInput(t, func(i *inventory.Inventory) { i.Cluster.Source = inventory.SourceBundle })
	for _, h := range in.Inventory.Nodes() {
		names := of(mustAll(t, in), h.Name)
		order := []string{"bin-containerd", "unit-containerd.service", "containerd.toml", "containerd", "image-base.tar", "kubelet"}
		var at []int
		for _, n := range order {
			at = append(at, slices.Index(names, n))
		}
		if !slices.IsSorted(at) || at[0] < 0 || slices.Index(names, "bin-kubelet") > slices.Index(names, "kubelet") {
			t.Errorf("%s: steps %q, want %q in this order", h.Name, names, order)
		}
	}
}

func TestContainerdOfOthersIsNeitherBroughtNorReplaced(t *testing.T) {
	in := newInput(t, func(i *inventory.Inventory) {
		i.Cluster.Source, i.Cluster.Containerd.Mode, i.Cluster.Containerd.ExtraTOML = inventory.SourceBundle, inventory.ContainerdExisting, ""
	})
	for _, name := range of(mustAll(t, in), "node01") {
		if strings.Contains(name, "containerd.service") || strings.Contains(name, "bin-containerd") || strings.Contains(name, "runc") {
			t.Errorf("step %s", name)
		}
	}
}

func TestBundleOfAnotherVersionThanTheClustersIsRefused(t *testing.T) {
	in := newInput(t, func(i *inventory.Inventory) { i.Cluster.Source = inventory.SourceBundle })
	in.Decisions.Versions.Kubernetes = "1.34.2"
	_, err := All(in)
	if err == nil || !strings.Contains(err.Error(), "the bundle has Kubernetes v1.34.4, and the cluster has v1.34.2") {
		t.Errorf("got %v", err)
	}
	in.Bundle = nil
	if _, err := All(in); err == nil || !strings.Contains(fmt.Sprint(err), "no bundle was given") {
		t.Errorf("without a bundle: %v", err)
	}
}

func TestSiteProxyReachesContainerdAndThePackageManager(t *testing.T) {
	in := newInput(t, func(i *inventory.Inventory) {
		i.Cluster.Source = inventory.SourcePackages
		i.Site("site20").HTTPProxy, i.Site("site20").NoProxy = "http://proxy.example.org:3128", []string{".example.org"}
	})
	for _, s := range mustAll(t, in) {
		if !strings.HasSuffix(s.ID, "/containerd-proxy") && !strings.HasSuffix(s.ID, "/packages") {
			continue
		}
		a := s.Action
		if w, ok := a.(interface{ Unwrap() phase.Action }); ok {
			a = w.Unwrap()
		}
		var env string
		switch a := a.(type) {
		case action.File:
			env = string(a.Content)
		case action.Verified:
			env = strings.Join(a.Action.(action.Packages).Env, " ")
		}
		want := "https_proxy=http://proxy.example.org:3128 no_proxy=localhost,127.0.0.1,.svc,.cluster.local,.example.org,10.128.0.0/14,"
		if strings.Contains(env, want) != (in.Inventory.Host(s.Host).Site == "site20") {
			t.Errorf("%s: %q", s.ID, env)
		}
	}
}

func TestOneHostKeepsItsContainerdConfiguration(t *testing.T) {
	all := mustAll(t, newInput(t, func(i *inventory.Inventory) { i.Host("node01").Containerd = inventory.ContainerdExisting }))
	if slices.Contains(of(all, "node01"), "containerd.toml") || !slices.Contains(of(all, "node02"), "containerd.toml") {
		t.Errorf("node01: %q\nnode02: %q", of(all, "node01"), of(all, "node02"))
	}
}
