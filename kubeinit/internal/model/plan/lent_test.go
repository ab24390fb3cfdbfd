package plan_test

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/etcdtune"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// newLending has the lent nodes lab7, beside node03, and lagos1, which is its own gateway.
func newLending(t *testing.T) kubetest.Cluster {
	t.Helper()
	c := kubetest.Reference(t, func(i *inventory.Inventory) {
		i.Sites = append(i.Sites, inventory.Site{Name: "lagos", Mesh: inventory.MeshNode})
	})
	for name, address := range map[string]netip.Addr{"lab7": netip.MustParseAddr("192.168.30.57"), "lagos1": {}} {
		site := "lagos"
		if address.IsValid() {
			site = c.Inventory.Host("node03").Site
		}
		if err := c.Decisions.Lend(c.Inventory, name, site, address); err != nil {
			t.Fatal(err)
		}
	}
	return c
}

func TestLaterHostsDoNotGetTheRangesOfLentNodes(t *testing.T) {
	c := newLending(t)
	added := *c.Inventory.Host("node03")
	added.Name, added.NodeIP = "node09", netip.MustParseAddr("192.168.30.109")
	c.Inventory.Hosts = append(c.Inventory.Hosts, added)
	d, _ := plan.Decide(c.Inventory, plan.Observed{}, &c.Decisions, plan.Options{})
	if err := d.Check(); err != nil || len(d.Lent) != 2 || !d.NodeRanges["node09"].IsValid() {
		t.Errorf("lent nodes %v, ranges %v: %v", d.Lent, d.NodeRanges, err)
	}
	if n := d.Lent["lagos1"]; !n.InMesh() || d.Lent["lab7"].InMesh() || !d.PodBlocks[added.Site].Overlaps(d.Lent["lab7"].Pods) {
		t.Errorf("lent nodes %v, blocks %v", d.Lent, d.PodBlocks)
	}
}

func TestInventoryThatConflictsWithALentNodeIsRefused(t *testing.T) {
	for name, change := range map[string]func(kubetest.Cluster){
		"same name":    func(c kubetest.Cluster) { c.Inventory.Host("node03").Name = "lab7" },
		"same address": func(c kubetest.Cluster) { c.Inventory.Host("node03").NodeIP = c.Decisions.Lent["lab7"].Address },
		"site is gone": func(c kubetest.Cluster) { c.Inventory.Site("lagos").Name = "abuja" },
		"pod block":    func(c kubetest.Cluster) { c.Inventory.Site("lagos").PodBlock = c.Decisions.Lent["lagos1"].Pods },
	} {
		c := newLending(t)
		change(c)
		_, verdicts := plan.Decide(c.Inventory, plan.Observed{}, &c.Decisions, plan.Options{})
		if !slices.ContainsFunc(verdicts, func(v plan.Verdict) bool {
			return v.Level == etcdtune.Refuse && strings.Contains(v.Reason, "lent node")
		}) {
			t.Errorf("%s: verdicts %v", name, verdicts)
		}
	}
}

func TestUpgradeDoesNotLeaveALentKubeletTooFarBehind(t *testing.T) {
	c := newLending(t)
	now := plan.Running{APIServers: map[string]string{"master01": "1.37.0"}, Kubelets: map[string]string{"lab7": "1.34.4"}, Lent: c.Decisions.Lent}
	for _, h := range c.Inventory.Nodes() {
		now.Kubelets[h.Name] = "1.37.0"
	}
	if v := plan.CheckUpgrade(c.Inventory, now, "1.37.1"); v != nil {
		t.Errorf("three minor versions behind: %v", v)
	}
	if v := plan.CheckUpgrade(c.Inventory, now, "1.38.0"); v == nil || !strings.Contains(v.Fix, "kubeinit node upgrade") {
		t.Errorf("four minor versions behind: %v", v)
	}
}
