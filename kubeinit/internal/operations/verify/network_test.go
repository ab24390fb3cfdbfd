package verify

import (
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/preflighttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
)

// onAgent scripts what kubeinit answers on a host.
func onAgent(h *hosttest.Fake, change func(probe.Request, *probe.Reply)) {
	h.OnLines("/var/lib/kubeinit/bin/kubeinit-* agent prove", preflighttest.Agent(change))
}

// printed is the text that the user sees for an error.
func printed(err error) string {
	var b strings.Builder
	cli.Print(&b, err)
	return b.String()
}

// newServiceCheck is the builder's, on a cluster with an API.
func newServiceCheck(t *testing.T) (*serviceCheck, *hosttest.Fake) {
	t.Helper()
	b := newChecker(t, kubetest.Reference(t, nil))
	return b.serviceCheck(), hosttest.NewFake("node01")
}

func TestServicesAreTriedByTheirAddresses(t *testing.T) {
	p, node := newServiceCheck(t)
	var got *probe.ServicesJob
	onAgent(node, func(r probe.Request, _ *probe.Reply) { got = r.Services })
	if err := p.run(t.Context(), node); err != nil {
		t.Fatal(err)
	}
	want := &probe.ServicesJob{
		DNS: netip.MustParseAddrPort("10.96.0.10:53"), Name: "kubernetes.default.svc.cluster.local.",
		API: netip.MustParseAddrPort("10.96.0.1:443"), CAFile: "/etc/kubernetes/pki/ca.crt",
		ResolvConfs: []string{"/run/systemd/resolve/resolv.conf", "/etc/resolv.conf"},
	}
	if d := cmp.Diff(want, got, cmp.Comparer(func(a, b netip.AddrPort) bool { return a == b }), cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); d != "" {
		t.Error(d)
	}
	if calls := node.Calls(); len(calls) != 1 {
		t.Errorf("ran %q", calls)
	}
}

func TestServiceThatDoesNotAnswerIsNamed(t *testing.T) {
	p, node := newServiceCheck(t)
	onAgent(node, func(_ probe.Request, r *probe.Reply) {
		r.Services = &probe.ServicesResult{TCP: "i/o timeout", API: "unknown authority", Upstream: "SERVFAIL"}
	})
	err := p.run(t.Context(), node)
	for _, want := range []string{
		"node node01: dns: kubernetes.default.svc.cluster.local. of 10.96.0.10:53 over TCP: i/o timeout", "kube-dns",
		"node node01: api: the API at 10.96.0.1:443: unknown authority", "endpointslices", "node node01: upstream DNS: SERVFAIL", "a route back",
	} {
		if err == nil || !strings.Contains(printed(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	for corefile, fails := range map[string]bool{".:53 {\n    forward . /etc/resolv.conf\n}": true, ".:53 {\n    # forward . /etc/resolv.conf\n}": false} {
		p.api.Hosts()[0].(*hosttest.Fake).OnOutput("kubectl * get configmap coredns *", corefile)
		if got := printed(p.run(t.Context(), node)); strings.Contains(got, "upstream") != fails {
			t.Errorf("with the Corefile %q: %s", corefile, got)
		}
	}
	onAgent(node, func(_ probe.Request, r *probe.Reply) { r.Services = nil })
	if err := p.run(t.Context(), node); err == nil || !strings.Contains(err.Error(), "node node01: unexpected answer") {
		t.Errorf("a reply without a result: %v", err)
	}
	p.program = func(string) string { return "/no/such/kubeinit" }
	if err := p.run(t.Context(), host.NewLocal("node01", nil)); err == nil || !strings.Contains(err.Error(), "node node01") || !strings.Contains(err.Error(), "agent prove") {
		t.Errorf("without the program: %v", err)
	}
}

func TestServicesAreNotTriedWithoutACluster(t *testing.T) {
	p, node := newServiceCheck(t)
	p.api = kube.NewClient(kubetest.Planes(hosttest.NewFake("master01")))
	if err := p.run(t.Context(), node); err == nil || len(node.Calls()) != 0 {
		t.Errorf("%v, ran %q", err, node.Calls())
	}
}

func TestEveryGatewayAndEveryRangeIsTried(t *testing.T) {
	in := kubetest.Reference(t, nil)
	got := partners(in.Inventory)
	want := map[string][]string{
		"master01": {"node01", "node03", "node04"}, "node01": {"master01", "node03", "master02", "master03"}, "node03": {"master01", "node01", "node02"},
		"master02": {"node01"}, "master03": {"node01"}, "node02": {"node03"}, "node04": {"master01"},
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Error(d)
	}
}

func TestNodesOfOneSiteTryTheFirst(t *testing.T) {
	inv := &inventory.Inventory{Sites: []inventory.Site{{Name: "s"}}}
	for _, name := range []string{"a", "b", "c"} {
		inv.Hosts = append(inv.Hosts, inventory.Host{Name: name, Site: "s", Roles: []inventory.Role{inventory.Worker}})
	}
	if d := cmp.Diff(map[string][]string{"a": {"b", "c"}, "b": {"a"}, "c": {"a"}}, partners(inv)); d != "" {
		t.Error(d)
	}
}

// newPodCheck is the builder's, with agents that answer.
func newPodCheck(t *testing.T, change func(node string, r probe.Request, reply *probe.Reply)) *podCheck {
	t.Helper()
	in := kubetest.Reference(t, nil)
	b := newChecker(t, in)
	for name, h := range in.Hosts {
		onAgent(h.(*hosttest.Fake), func(r probe.Request, reply *probe.Reply) { change(name, r, reply) })
	}
	return b.podCheck()
}

func TestEveryNodeSendsFullSizePacketsToItsPartners(t *testing.T) {
	var mu sync.Mutex
	own, keys, peers := map[string]netip.Addr{}, map[string][]byte{}, map[string][]int{}
	p := newPodCheck(t, func(node string, r probe.Request, _ *probe.Reply) {
		mu.Lock()
		defer mu.Unlock()
		switch {
		case r.Setup != nil && r.Setup.Pods && r.Setup.ProbePort == 7443:
			own[node] = r.Setup.Addr
		case r.Peers != nil:
			keys[node] = r.Peers.Peers[0].Key
		case r.Echo != nil && r.Echo.Size == 1420:
			peers[node] = append(peers[node], int(r.Echo.Peer))
		default:
			t.Errorf("%s: request %+v", node, r)
		}
	})
	if err := p.run(t.Context(), nil); err != nil {
		t.Fatal(err)
	}
	for node, want := range partners(p.inv) {
		var got []string
		for _, i := range peers[node] {
			got = append(got, p.inv.Nodes()[i].Name)
		}
		slices.Sort(got)
		if slices.Sort(want); !slices.Equal(got, want) || own[node] != p.bridges[node] || own[node].As4()[3] != 1 {
			t.Errorf("%s sends from %v to %v, want %v", node, own[node], got, want)
		}
	}
	key := keys["master02"]
	if err := p.run(t.Context(), nil); err != nil || slices.Equal(keys["master02"], key) {
		t.Errorf("%v, or the key is the same again", err)
	}
}

func TestBlockedPodPathIsNamedWithItsGateways(t *testing.T) {
	p := newPodCheck(t, func(node string, _ probe.Request, r *probe.Reply) {
		switch node {
		case "node02":
			r.Echo.Answered = 0
		case "node04":
			r.Error = "open packet socket: operation not permitted"
		}
	})
	err := p.run(t.Context(), nil)
	for _, want := range []string{
		"node node02: pod traffic to node03: from ", "short packets are answered, and none of 1420 bytes", "meshd routeset list on gw20 and gw30",
		"node node04: pod traffic: open packet socket: operation not permitted",
	} {
		if err == nil || !strings.Contains(printed(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestOnlyOurPodNetworkIsTried(t *testing.T) {
	for mode, want := range map[string]bool{inventory.CNIRoutes: true, inventory.CNIManifest: false, inventory.CNINone: false} {
		b := newChecker(t, kubetest.Reference(t, func(inv *inventory.Inventory) { inv.Cluster.CNI.Mode = mode }))
		if got := b.podCheck() != nil; got != want {
			t.Errorf("%s: tried %v", mode, got)
		}
	}
}

// newChecker builds the checks of a cluster whose API responds.
func newChecker(t *testing.T, c kubetest.Cluster) *checker {
	t.Helper()
	return &checker{cfg: Config{
		Inventory: c.Inventory, Decisions: c.Decisions, Hosts: c.Hosts,
		API: kube.NewClient(kubetest.Planes(kubetest.NewPlane(t, "master01"))), Program: func(string) string { return "/var/lib/kubeinit/bin/kubeinit-abababababababab" },
	}}
}
