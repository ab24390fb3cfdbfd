package steps

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// bothFamilies gives the reference deployment IPv6 as well.
func bothFamilies(inv *inventory.Inventory) {
	inv.Cluster.SecondPods, inv.Cluster.SecondServices = netip.MustParsePrefix("fd00:128::/48"), netip.MustParsePrefix("fd00:96::/112")
	for i := range inv.Sites {
		inv.Sites[i].Prefixes = append(inv.Sites[i].Prefixes, netip.MustParsePrefix(fmt.Sprintf("fd00:%d::/64", i+1)))
	}
	for i := range inv.Hosts {
		h := &inv.Hosts[i]
		site := slices.IndexFunc(inv.Sites, func(s inventory.Site) bool { return s.Name == h.Site })
		h.SecondIP = netip.MustParseAddr(fmt.Sprintf("fd00:%d::%x", site+1, i+1))
	}
}

func TestClusterOfBothFamilies(t *testing.T) {
	in := newInput(t, bothFamilies)
	if err := in.Inventory.Validate(); err != nil {
		t.Fatal(err)
	}
	text, err := in.Decisions.Encode()
	if err != nil {
		t.Fatal(err)
	}
	again, err := plan.DecodeDecisions(text)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(in.Decisions.Second.String(), again.Second.String()); diff != "" || again.Second == nil {
		t.Errorf("decisions come back otherwise:\n%s", diff)
	}
	mustAll(t, in)
	b, err := NewBuilder(in)
	if err != nil {
		t.Fatal(err)
	}
	for _, h := range in.Inventory.Hosts {
		b.prepare(&h)
	}
	b.podNetwork()
	all := b.steps
	file := func(path string) string {
		at := slices.IndexFunc(all, func(s phase.Step) bool {
			f, ok := s.Action.(action.File)
			return ok && s.Host == "node01" && f.Path == path
		})
		if at < 0 {
			t.Fatalf("node01 gets no %s", path)
		}
		return string(all[at].Action.(action.File).Content)
	}
	node := in.Inventory.Host("node01")
	own, other := in.Decisions.NodeRanges["node01"].String(), in.Decisions.Second.NodeRanges["node01"].String()
	config, err := kubeadm.Certificates(b.cluster, b.node(in.Inventory.Host("master01")), "/x")
	if err != nil {
		t.Fatal(err)
	}
	for what, want := range map[string][]string{
		file(podnet.ConflistFile):                          {own, other},
		file(podnet.TableFile):                             {"ip saddr " + own + " ip daddr != { ", "ip6 saddr " + other + " ip6 daddr != { "},
		file(podnet.RoutesFile):                            {"10.128.0.0/14 via 192.168.", "fd00:128::/48 via fd00:"},
		fmt.Sprint(forwarding(node.NodeIP, node.SecondIP)): {"net.ipv4.ip_forward:1", "net.ipv6.conf.all.forwarding:1"},
		string(config):                                     {"podSubnet: 10.128.0.0/14,fd00:128::/48", "serviceSubnet: 10.96.0.0/16,fd00:96::/112", "value: 192.168.10.101,fd00:1::"},
	} {
		for _, w := range want {
			if !strings.Contains(what, w) {
				t.Errorf("no %q for %s in\n%s", w, node.Name, what)
			}
		}
	}
	if got, want := b.node(node).Addresses(), node.NodeIP.String()+" "+node.SecondIP.String(); got != want {
		t.Errorf("the API is to list %q, want %q", got, want)
	}
	grants := 0
	for _, s := range all {
		if block, ok := strings.CutPrefix(s.Action.String(), "grant of "); ok && strings.HasPrefix(s.ID, "podnet/") && in.Decisions.Second.PodSupernet.Contains(netip.MustParsePrefix(block).Addr()) {
			grants++
		}
	}
	if sites := len(in.Inventory.Sites); grants != sites {
		t.Errorf("%d grants of IPv6 for %d sites", grants, sites)
	}

	// What was built stays as it is, and another family is another cluster.
	seen := plan.Observed{Offered: "1.34.4"}
	now, verdicts := plan.Decide(in.Inventory, seen, again, plan.Options{})
	if diff := cmp.Diff(again.Second.String(), now.Second.String()); diff != "" {
		t.Errorf("the ranges move: %v\n%s", verdicts, diff)
	}
	in.Inventory.Cluster.SecondPods, in.Inventory.Cluster.SecondServices = netip.Prefix{}, netip.Prefix{}
	for i := range in.Inventory.Hosts {
		in.Inventory.Hosts[i].SecondIP = netip.Addr{}
	}
	_, verdicts = plan.Decide(in.Inventory, seen, again, plan.Options{})
	if !slices.ContainsFunc(verdicts, func(v plan.Verdict) bool { return strings.Contains(v.Reason, "built with two families of addresses") }) {
		t.Errorf("without IPv6: %v", verdicts)
	}
}
