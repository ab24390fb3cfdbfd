package steps

import (
	"crypto/rand"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// newInput is the input for the reference inventory, edited by change.
func newInput(t *testing.T, change func(*inventory.Inventory)) Input {
	t.Helper()
	c := kubetest.Reference(t, change)
	return Input{
		Inventory: c.Inventory, Decisions: c.Decisions, Hosts: c.Hosts, Random: rand.Reader,
		Containerd: c.Containerd(), NoContainerd: map[string]bool{"node04": true},
		Bundle: kubetest.NewBundle(t), Program: func(string) Program { return Program(kubetest.Program()) },
	}
}

func mustAll(t *testing.T, in Input) []phase.Step {
	t.Helper()
	all, err := All(in)
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestStepsOfTheReferenceDeployment(t *testing.T) {
	for _, tt := range []struct {
		name   string
		change func(*inventory.Inventory)
	}{
		{"proxy", func(i *inventory.Inventory) { i.Cluster.Endpoint = inventory.EndpointProxy }},
		{"haproxy", func(i *inventory.Inventory) { i.Cluster.Endpoint = inventory.EndpointHAProxy }},
		{"nocni", func(i *inventory.Inventory) { i.Cluster.CNI.Mode = inventory.CNINone }},
		{"bundle", func(i *inventory.Inventory) { i.Cluster.Source = inventory.SourceBundle }},
		{"apt", func(i *inventory.Inventory) { i.Cluster.Source = inventory.SourceAPT }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			kubetest.CompareSteps(t, tt.name, mustAll(t, newInput(t, tt.change)))
		})
	}
}

func TestStepsAreTheSameForTheSameInput(t *testing.T) {
	in := newInput(t, nil)
	e := phase.Executor{Hosts: in.Hosts}
	first, err1 := e.Plan(t.Context(), mustAll(t, in))
	second, err2 := e.Plan(t.Context(), mustAll(t, in))
	if diff := cmp.Diff(first, second); diff != "" || (err1 == nil) != (err2 == nil) {
		t.Errorf("plans differ: %v %v\n%s", err1, err2, diff)
	}
	if len(first.Steps) < 50 {
		t.Errorf("%d steps: %v", len(first.Steps), err1)
	}
}

func TestNoSecretIsInAPlan(t *testing.T) {
	in := newInput(t, nil)
	b, err := NewBuilder(in)
	if err != nil {
		t.Fatal(err)
	}
	c := b.initialise()
	if _, err := c.config(c.node); err != nil {
		t.Fatal(err)
	}
	p, _ := (&phase.Executor{Hosts: in.Hosts}).Plan(t.Context(), mustAll(t, in))
	for _, secret := range []string{c.token.Secret(), c.key.Secret()} {
		if text := fmt.Sprintf("%+v", p); secret == "" || strings.Contains(text, secret) {
			t.Errorf("secret %q in the plan", secret)
		}
	}
}

func TestContainerdThatIsTooOldIsRefused(t *testing.T) {
	in := newInput(t, nil)
	in.Containerd["node01"] = semver.Version{Major: 1, Minor: 5, Patch: 18}
	_, err := All(in)
	if err == nil || !strings.Contains(err.Error(), "node01") || !strings.Contains(err.Error(), "containerd") {
		t.Errorf("got %v, want an error that names the hosts and containerd", err)
	}
}

func TestCleaningKeepsWhatWasThere(t *testing.T) {
	script := cleanScript("nft table ip docker\nlink veth7\ndir /etc/kubernetes\nsys net/ipv4/conf/all/route_localnet=0\nactive kubelet\nonline yes\n", true)
	for _, want := range []string{"'table ip docker') clean_table", "' veth7 '", "[ ! -e /var/lib/etcd ] || rmdir", "echo 0 > /proc/sys/net/ipv4/conf/all/route_localnet"} {
		if !strings.Contains(script, want) {
			t.Errorf("no %q in\n%s", want, script)
		}
	}
	for _, not := range []string{"rmdir /etc/kubernetes\n", "systemctl stop kubelet", "network-online"} {
		if strings.Contains(script, not) {
			t.Errorf("%q in\n%s", not, script)
		}
	}
}

func TestNodeThatIsNotListedAnyMoreKeepsItsRoutes(t *testing.T) {
	in := newInput(t, nil)
	whole := podnet.NetworkOf(in.Inventory, in.Decisions)
	in.Inventory.Hosts = slices.DeleteFunc(in.Inventory.Hosts, func(h inventory.Host) bool { return h.Name == "node03" })
	less := podnet.NetworkOf(in.Inventory, in.Decisions)
	at := slices.IndexFunc(less.Nodes, func(n podnet.Node) bool { return n.Name == "node03" })
	was := slices.IndexFunc(whole.Nodes, func(n podnet.Node) bool { return n.Name == "node03" })
	if at < 0 || less.Nodes[at] != whole.Nodes[was] {
		t.Errorf("nodes %+v, want node03 among them", less.Nodes)
	}
	in.Decisions.Forget("node03", in.Inventory)
	if n := podnet.NetworkOf(in.Inventory, in.Decisions); slices.ContainsFunc(n.Nodes, func(n podnet.Node) bool { return n.Name == "node03" }) {
		t.Error("node03 has left the cluster and still has routes")
	}
}

// kubeadm writes the path of the first control plane into what all kubelets read.
func TestMixedDistributionsHaveTheirOwnNameServers(t *testing.T) {
	const plain, resolved = "/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"
	for _, tt := range []struct {
		master01, node01 string
		want             [2]string
	}{
		{plain, plain, [2]string{}},
		{resolved, resolved, [2]string{}},
		{resolved, plain, [2]string{resolved, plain}},
	} {
		in := newInput(t, nil)
		in.ResolvConf = map[string]string{"master01": tt.master01, "node01": tt.node01}
		b := &Builder{in: in}
		got := [2]string{b.node(in.Inventory.Host("master01")).ResolvConf, b.node(in.Inventory.Host("node01")).ResolvConf}
		if got != tt.want {
			t.Errorf("%s and %s: %q, want %q", tt.master01, tt.node01, got, tt.want)
		}
	}
}

func TestAdvertisedRoutesAreKeptBeforeTheHostForwards(t *testing.T) {
	in := newInput(t, nil)
	in.AcceptRA = map[string]map[string]string{"node01": {"net.ipv6.conf.eth0.accept_ra": "2"}}
	h := *in.Inventory.Host("node01")
	h.NodeIP = netip.MustParseAddr("2001:db8::1")
	b := &Builder{in: in}
	b.prepare(&h)
	at := func(name string) int {
		return slices.IndexFunc(b.steps, func(s phase.Step) bool { return strings.HasSuffix(s.ID, "/"+name) })
	}
	kept, forwards := at("advertisements"), at("sysctl")
	if kept < 0 || !slices.Contains(b.steps[forwards].Needs, b.steps[kept].ID) {
		t.Errorf("steps %+v: want advertisements before sysctl", b.steps)
	}
}

func TestVerificationOfAWorkerNeedsNoOtherWorker(t *testing.T) {
	checks := 0
	for _, s := range mustAll(t, newInput(t, nil)) {
		if s.Phase != phase.Verify || !strings.HasSuffix(s.ID, "/node") {
			continue
		}
		checks++
		for _, need := range s.Needs {
			for _, other := range []string{"master02", "master03", "node01", "node02", "node03", "node04"} {
				if other != s.Host && strings.Contains(need, other) {
					t.Errorf("%s needs %s", s.ID, need)
				}
			}
		}
	}
	if checks != 7 {
		t.Errorf("%d nodes are verified, want 7", checks)
	}
}

func TestAnotherCNILeavesTheFormerPodNetworkAlone(t *testing.T) {
	in := newInput(t, func(i *inventory.Inventory) { i.Cluster.CNI.Mode = inventory.CNINone })
	former, err := podnet.Files(podnet.NetworkOf(in.Inventory, in.Decisions), "node01")
	if err != nil {
		t.Fatal(err)
	}
	for name, files := range map[string][]podnet.File{"node01": former, "node02": podnet.FilesForOtherCNI("node02", "", podnet.Filter{})} {
		for _, f := range files {
			if err := in.Hosts[name].WriteFile(t.Context(), f.Path, f.Data, f.Mode); err != nil {
				t.Fatal(err)
			}
		}
	}
	in.FormerPodNetwork, err = FindFormerPodNetwork(t.Context(), in.Inventory, in.Hosts)
	changed := map[string]bool{}
	for _, s := range mustAll(t, in) {
		if s.Phase == phase.PodNet {
			changed[s.Host] = true
		}
	}
	if err != nil || changed["node01"] || !changed["node02"] {
		t.Errorf("steps on %v, %v; want steps on node02, and none on node01", changed, err)
	}
}
