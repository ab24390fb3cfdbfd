package draft

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func pick[T any](r *rand.Rand, values ...T) T { return values[r.IntN(len(values))] }

func TestEveryDraftIsAValidInventoryThatFitsTheMachines(t *testing.T) {
	networks := prefixes("192.168.1.0/24", "10.77.0.9/32", "10.128.0.0/9", "10.0.0.0/8", "172.17.0.0/16", "2001:db8::/64")
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		machines := make([]Machine, 1+r.IntN(8))
		for i := range machines {
			form := pick(r, "203.0.113.%d", "ubuntu@Host%d.example.org", "alias%d", "root@[2001:db8::%d]:2222", "2001:db8::%d", "007@192.0.2.1:%d")
			target, err := ParseTarget(fmt.Sprintf(form, i+1))
			if err != nil {
				t.Fatal(err)
			}
			hostname := fmt.Sprintf("Server-%d.example.org", i)
			if r.IntN(8) == 0 {
				hostname = pick(r, "debian", "localhost", "null", "true", "1e3", "", "a: b", "x}\n")
			}
			machines[i] = Machine{SSH: target, Hostname: hostname, Large: r.IntN(4) > 0, Site: r.IntN(3)}
			machines[i].Networks = []netip.Prefix{pick(r, networks...)}
		}
		machines[r.IntN(len(machines))].Large = true
		d, err := New("planet", machines)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		inv, err := inventory.Parse("cluster.yaml", d.Text())
		if err != nil || len(inv.Warnings) > 0 {
			t.Fatalf("seed %d: %v, %v\n%s", seed, err, inv, d.Text())
		}
		planes := inv.With(inventory.ControlPlane)
		for i, m := range machines {
			h := inv.Hosts[i]
			taken := slices.ContainsFunc(m.Networks, func(p netip.Prefix) bool {
				return p.Contains(h.NodeIP) || p.Overlaps(inv.Cluster.PodSupernet) || p.Overlaps(inv.Cluster.ServiceSubnet)
			})
			badPlane := h.IsControlPlane() && (!m.Large || h.Site != planes[0].Site)
			badSite := (h.Site == inv.Hosts[0].Site) != (m.Site == machines[0].Site)
			if h.SSH != m.SSH || taken || badPlane || badSite || len(inv.With(inventory.Worker)) == 0 {
				t.Errorf("seed %d: %+v does not fit %+v\n%s", seed, h, m, d.Text())
			}
		}
	}
}

func TestMachinesThatAllowNoClusterAreRefused(t *testing.T) {
	for _, m := range []Machine{{}, {Large: true, Networks: prefixes("0.0.0.0/1", "128.0.0.0/1")}} {
		if _, err := New("planet", []Machine{m}); err == nil {
			t.Errorf("%+v is accepted", m)
		}
	}
	for _, text := range []string{"", "@a", "a@", "a:0", "a b", "-oProxyCommand=x", "a@b@c", "a\"}"} {
		if s, err := ParseTarget(text); err == nil {
			t.Errorf("%q is %+v", text, s)
		}
	}
}

func TestPodsAvoidTheDefaultNetworksOfGoogleCloud(t *testing.T) {
	ssh, _ := ParseTarget("192.0.2.1")
	d, err := New("c", []Machine{{SSH: ssh, Large: true}})
	if err != nil {
		t.Fatal(err)
	}
	inv, err := inventory.Parse("f", d.Text())
	if err != nil || inv.Cluster.PodSupernet.Overlaps(netip.MustParsePrefix("10.128.0.0/9")) {
		t.Errorf("%v\n%s", err, d.Text())
	}
}

func TestAddedWorkerLeavesTheOtherLinesAlone(t *testing.T) {
	const form = `cluster: {name: c}
hosts:
- name: cp1 # at home
  site: site2
  nodeIP: 10.77.0.7
  roles: [control-plane, worker]
  ssh: {address: 192.0.2.1}
%s
# the places
sites:
    - {name: site2, mesh: node}
%s# the end`
	const host = `- {name: node2, site: %s, nodeIP: 10.77.0.8, roles: [worker], ssh: {address: "192.0.2.2"}}` + "\n"
	text := fmt.Appendf(nil, form, "", "")
	inv, err := inventory.Parse("f", text)
	if err != nil {
		t.Fatal(err)
	}
	ssh, _ := ParseTarget("192.0.2.2")
	m := Machine{SSH: ssh, Hostname: "cp1"}
	for site, want := range map[string]string{
		"site2": fmt.Sprintf(form, fmt.Sprintf(host, "site2"), ""),
		"":      fmt.Sprintf(form, fmt.Sprintf(host, "site3"), "    - {name: site3, mesh: node}\n"),
	} {
		if got, _, err := AddWorker(text, inv, m, site); err != nil || string(got) != want+"\n" {
			t.Errorf("site %q: %v\n%s", site, err, got)
		}
	}
	m.Networks = prefixes("10.77.0.0/24")
	if _, _, err := AddWorker(text, inv, m, ""); err == nil {
		t.Error("the worker gets an address of its own LAN")
	}
}
