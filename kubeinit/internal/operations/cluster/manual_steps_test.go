package cluster

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
)

// attached is a cluster with a site behind an OpenVPN router.
const attached = `cluster: {name: lab, podSupernet: 10.128.0.0/14, version: "1.34"}
sites:
- {name: a, prefixes: [192.168.10.0/24], gateways: [gw]}
- {name: b, prefixes: [192.168.20.0/24], mesh: openvpn, via: gw, router: {address: 192.168.20.1}}
hosts:
- {name: gw, site: a, nodeIP: 192.168.10.1, roles: [gateway]}
- {name: m1, site: a, nodeIP: 192.168.10.101, roles: [control-plane]}
- {name: n1, site: b, nodeIP: 192.168.20.101, roles: [worker]}
`

// newAttached is its inventory, hosts of which the gateway says what meshd has,
// and a report of packets of so many bytes that pass.
func newAttached(t *testing.T, status string, mtu int) (*inventory.Inventory, map[string]host.Host, *preflight.Report) {
	t.Helper()
	inv, err := inventory.Parse("f", []byte(attached))
	if err != nil {
		t.Fatal(err)
	}
	gw := hosttest.NewFake("gw")
	gw.OnOutput("meshd status --json", status)
	hosts := map[string]host.Host{"gw": gw, "m1": hosttest.NewFake("m1"), "n1": hosttest.NewFake("n1")}
	r := &preflight.Report{Pairs: []preflight.Pair{{From: "m1", To: "n1", MTU: mtu}, {From: "n1", To: "m1", MTU: mtu}}}
	for _, name := range []string{"m1", "n1"} {
		r.Hosts = append(r.Hosts, preflight.HostReport{Name: name, Facts: &facts.Facts{Versions: map[string]string{"kubeadm": "v1.34.4"}}})
	}
	return inv, hosts, r
}

func TestCheckNamesPodRangesThatNeedManualRoutes(t *testing.T) {
	const without = `{"self": {"gateway": "gw", "granted": []}, "attachments": [{"name": "b1", "prefixes": ["192.168.20.0/24"]}]}`
	inv, hosts, r := newAttached(t, without, 1420)
	got, err := manualStepFindings(t.Context(), inv, hosts, r)
	if err != nil || len(got) != 1 {
		t.Fatalf("findings %+v, %v, want one", got, err)
	}
	f := got[0]
	if f.ID != check.PodsByHand || f.Severity != preflight.SeverityError || strings.Join(f.Hosts, " ") != "n1" {
		t.Errorf("finding %+v", f)
	}
	if !strings.Contains(f.Text, "gw may not announce 10.128.64.0/18; the attachment b1 of gw does not have 10.128.64.0/18") || !strings.Contains(f.Fix, "\nprefixes: [192.168.20.0/24, 10.128.64.0/18]\n") {
		t.Errorf("finding %+v", f)
	}

	const with = `{"self": {"gateway": "gw", "granted": ["10.128.64.0/18"]}, "attachments": [{"name": "b1", "prefixes": ["192.168.20.0/24", "10.128.64.0/18"]}]}`
	inv, hosts, r = newAttached(t, with, 1420)
	if got, err := manualStepFindings(t.Context(), inv, hosts, r); err != nil || len(got) > 0 {
		t.Errorf("findings %+v, %v, want none: of the router nothing is known", got, err)
	}
}

func TestCheckTakesTheBlocksThatWereDecided(t *testing.T) {
	const with = `{"self": {"gateway": "gw", "granted": ["10.128.64.0/18"]}, "attachments": [{"name": "b1", "prefixes": ["192.168.20.0/24", "10.128.64.0/18"]}]}`
	inv, hosts, r := newAttached(t, with, 1420)
	fake := hosts["m1"].(*hosttest.Fake)
	write := func(text string) {
		t.Helper()
		if err := fake.WriteFile(t.Context(), kube.DecisionsFile, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	other, err := inventory.Parse("f", []byte(strings.Replace(attached, "mesh: openvpn", "podBlock: 10.128.192.0/18, mesh: openvpn", 1)))
	if err != nil {
		t.Fatal(err)
	}
	decided, _ := plan.Decide(other, observed(r), nil, plan.Options{})
	text, err := decided.Encode()
	if err != nil {
		t.Fatal(err)
	}
	write(string(text))
	got, err := manualStepFindings(t.Context(), inv, hosts, r)
	if err != nil || len(got) != 1 || !strings.Contains(got[0].Text, "gw may not announce 10.128.192.0/18") {
		t.Errorf("findings %+v, %v, want one of 10.128.192.0/18", got, err)
	}
	write("{")
	if _, err := manualStepFindings(t.Context(), inv, hosts, r); err == nil || !strings.Contains(err.Error(), "m1: "+kube.DecisionsFile) {
		t.Errorf("error %v", err)
	}
	delete(hosts, "m1") // does not answer
	if got, err := manualStepFindings(t.Context(), inv, hosts, r); err != nil || len(got) > 0 {
		t.Errorf("findings %+v, %v", got, err)
	}
}

func TestCheckOfWhatCannotBeMeasuredSaysNothingOfPods(t *testing.T) {
	inv, hosts, _ := newAttached(t, "{}", 0)
	if got, err := manualStepFindings(t.Context(), inv, hosts, &preflight.Report{}); err != nil {
		t.Errorf("findings %+v, %v", got, err)
	}
}
