package verify

import (
	"context"
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/smoketest"
)

// onAgent scripts what kubeinit answers on a host.
func onAgent(h *hosttest.Fake, answer func(smoketest.Request) []smoketest.Fault) {
	h.On("/var/lib/kubeinit/bin/kubeinit-* agent prove", func(_ context.Context, c hosttest.Call) hosttest.Result {
		var r smoketest.Request
		if err := json.Unmarshal([]byte(c.Stdin), &r); err != nil {
			return hosttest.Result{Stderr: err.Error(), Code: 1}
		}
		b, err := json.Marshal(smoketest.Answer{Version: smoketest.Version, Faults: answer(r)})
		if err != nil {
			return hosttest.Result{Stderr: err.Error(), Code: 1}
		}
		return hosttest.Result{Stdout: string(b)}
	})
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
	var got smoketest.Request
	onAgent(node, func(r smoketest.Request) []smoketest.Fault { got = r; return nil })
	if err := p.run(t.Context(), node); err != nil {
		t.Fatal(err)
	}
	want := smoketest.Request{
		Version: smoketest.Version,
		DNS:     &smoketest.DNS{Server: netip.MustParseAddrPort("10.96.0.10:53"), Name: "kubernetes.default.svc.cluster.local.", Want: netip.MustParseAddr("10.96.0.1")},
		API:     &smoketest.API{Address: netip.MustParseAddrPort("10.96.0.1:443"), CA: "/etc/kubernetes/pki/ca.crt"},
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
	onAgent(node, func(smoketest.Request) []smoketest.Fault {
		return []smoketest.Fault{{What: smoketest.WhatDNS, Text: "over TCP: i/o timeout"}, {What: smoketest.WhatAPI, Text: "unknown authority"}}
	})
	err := p.run(t.Context(), node)
	for _, want := range []string{"node node01: dns: over TCP: i/o timeout", "node node01: api: unknown authority", "endpointslices", "kube-dns"} {
		if err == nil || !strings.Contains(printed(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	for name, script := range map[string]func(context.Context, hosttest.Call) hosttest.Result{
		"absent": kubetest.Exits(127, "not found"), "garbage": func(context.Context, hosttest.Call) hosttest.Result { return hosttest.Result{Stdout: "{}"} },
	} {
		node.On("/var/lib/kubeinit/bin/kubeinit-* agent prove", script)
		if err := p.run(t.Context(), node); err == nil || !strings.Contains(err.Error(), "node node01") || !strings.Contains(err.Error(), "agent prove") {
			t.Errorf("%s: %v", name, err)
		}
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
func newPodCheck(t *testing.T, answer func(node string, r smoketest.Request) []smoketest.Fault) *podCheck {
	t.Helper()
	in := kubetest.Reference(t, nil)
	b := newChecker(t, in)
	for name, h := range in.Hosts {
		onAgent(h.(*hosttest.Fake), func(r smoketest.Request) []smoketest.Fault { return answer(name, r) })
	}
	return b.podCheck()
}

func TestPacketsOfFullSizeAreExchangedByAllNodesAtOnce(t *testing.T) {
	var mu sync.Mutex
	asked := map[string]*smoketest.Echo{}
	p := newPodCheck(t, func(node string, r smoketest.Request) []smoketest.Fault {
		mu.Lock()
		defer mu.Unlock()
		asked[node] = r.Echo
		return nil
	})
	if err := p.run(t.Context(), nil); err != nil {
		t.Fatal(err)
	}
	if len(asked) != 7 {
		t.Fatalf("%d nodes were asked", len(asked))
	}
	one := asked["master02"]
	for node, e := range asked {
		if e.Size != 1420 || !slices.Equal(e.Key, one.Key) || len(e.Key) != 32 {
			t.Errorf("%s: %d bytes, key %x", node, e.Size, e.Key)
		}
		for _, peer := range e.Peers { // which does the same with it
			if other := asked[peer.Name]; other == nil || other.Own != peer.Addr || !slices.Contains(other.Peers, smoketest.Peer{Name: node, Addr: e.Own}) {
				t.Errorf("%s: %v", node, peer)
			}
		}
	}
	if own := p.bridges["master02"]; one.Own != own || own.As4()[3] != 1 {
		t.Errorf("the bridge of master02 is %v", own)
	}
	key := one.Key
	if err := p.run(t.Context(), nil); err != nil || slices.Equal(asked["master02"].Key, key) {
		t.Errorf("%v, or the key is the same again", err)
	}
}

func TestBlockedPodPathIsNamedWithItsGateways(t *testing.T) {
	p := newPodCheck(t, func(node string, _ smoketest.Request) []smoketest.Fault {
		switch node {
		case "node02":
			return []smoketest.Fault{{What: smoketest.WhatEcho, Peer: "node03", Text: "packets of 128 bytes are answered, and none of 1420"}}
		case "node04":
			return []smoketest.Fault{{What: smoketest.WhatEcho, Text: "open raw socket: operation not permitted"}}
		}
		return nil
	})
	err := p.run(t.Context(), nil)
	for _, want := range []string{
		"node node02: pod traffic to node03: packets of 128 bytes are answered, and none of 1420", "meshd routeset list on gw20 and gw30",
		"node node04: pod traffic: open raw socket: operation not permitted",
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
