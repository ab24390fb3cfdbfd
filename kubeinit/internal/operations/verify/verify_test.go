package verify

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

const (
	readyNode = `{"status":{"addresses":[{"type":"InternalIP","address":"192.168.20.101"},{"type":"Hostname","address":"node01"}],
"conditions":[{"type":"MemoryPressure","status":"False"},{"type":"Ready","status":"True","reason":"KubeletReady"}]}}`
	getNode    = "kubectl * get node node01 *"
	healthz    = "kubectl * get --raw /api/v1/nodes/node01/proxy/healthz"
	pods       = "kubectl * get pods *spec.nodeName=node01,*"
	logs       = "kubectl * logs pod/kube-proxy-x1 *"
	execInto   = "kubectl * exec pod/kube-proxy-x1 -- *"
	byEndpoint = "kubectl --kubeconfig /etc/kubernetes/kubelet.conf --server https://api.planet:7443 * /readyz"
)

// newNodeCheck is a node that works, on a control plane that does.
func newNodeCheck(t *testing.T) (p *nodeCheck, plane, node *hosttest.Fake) {
	t.Helper()
	plane, node = kubetest.NewPlane(t, "master01"), hosttest.NewFake("node01")
	plane.OnOutput(getNode, readyNode)
	plane.OnOutput(healthz, "ok")
	plane.OnOutput(pods, "pod/kube-proxy-x1\n")
	plane.OnOutput(logs, "")
	plane.OnOutput(execInto, "Kubernetes v1.34.4\n")
	node.OnOutput(byEndpoint, "ok")
	api := kube.NewClient(kubetest.Planes(plane))
	return &nodeCheck{
		api: api, addons: &addons{api: api}, name: "node01", address: "192.168.20.101", endpoint: "api.planet:7443", wantReady: true,
	}, plane, node
}

func TestCheckOfAHealthyNodeOnlyReads(t *testing.T) {
	p, plane, node := newNodeCheck(t)
	if err := p.run(t.Context(), node); err != nil {
		t.Fatal(err)
	}
	calls := slices.Concat(plane.Calls(), node.Calls())
	if len(calls) != 7 {
		t.Errorf("%d commands: %q", len(calls), calls)
	}
	for _, c := range calls {
		if !strings.Contains(c, " get ") && !strings.Contains(c, " logs ") && !strings.HasSuffix(c, " -- /usr/local/bin/kube-proxy --version") {
			t.Errorf("ran %q", c)
		}
	}
}

func TestCheckNamesNodeCauseAndCommand(t *testing.T) {
	for name, tt := range map[string]struct {
		pattern string
		result  func(context.Context, hosttest.Call) hosttest.Result
		want    []string
	}{
		"absent":   {getNode, kubetest.Exits(0, ""), []string{"not registered", "get node node01"}},
		"silent":   {getNode, func(context.Context, hosttest.Call) hosttest.Result { return hosttest.Result{Stdout: `{"status":{}}`} }, []string{"has not reported"}},
		"nonsense": {getNode, func(context.Context, hosttest.Call) hosttest.Result { return hosttest.Result{Stdout: `[`} }, []string{"get node node01", "JSON"}},
		"unready": {getNode, func(context.Context, hosttest.Call) hosttest.Result {
			return hosttest.Result{Stdout: strings.Replace(readyNode, `"True","reason":"KubeletReady"`, `"False","reason":"KubeletNotReady","message":"cni plugin not initialized"`, 1)}
		}, []string{"not ready", "KubeletNotReady", "cni plugin not initialized", "get node node01"}},
		"elsewhere": {getNode, func(context.Context, hosttest.Call) hosttest.Result {
			return hosttest.Result{Stdout: strings.Replace(readyNode, "192.168.20.101", "10.0.2.15", 1)}
		}, []string{"10.0.2.15", "192.168.20.101", "get node node01"}},
		"kubelet": {healthz, kubetest.Exits(1, "error: dial tcp 192.168.20.101:10250: i/o timeout"), []string{"kubelet", "i/o timeout", "/proxy/healthz"}},
		"ill": {healthz, func(context.Context, hosttest.Call) hosttest.Result {
			return hosttest.Result{Stdout: "[-]syncloop failed"}
		}, []string{"syncloop failed", "/proxy/healthz"}},
		"no pod":  {pods, kubetest.Exits(0, ""), []string{"kube-proxy does not run", "get pods"}},
		"logs":    {logs, kubetest.Exits(1, "error: no route to host"), []string{"logs", "no route to host", "logs pod/kube-proxy-x1"}},
		"exec":    {execInto, kubetest.Exits(1, "error: upgrade failed"), []string{"exec", "upgrade failed", "--version"}},
		"version": {execInto, kubetest.Exits(0, ""), []string{"exec", `want "Kubernetes v"`}},
	} {
		t.Run(name, func(t *testing.T) {
			p, plane, node := newNodeCheck(t)
			plane.On(tt.pattern, tt.result)
			err := p.run(t.Context(), node)
			for _, want := range append(tt.want, "node node01", "master01") {
				if err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("got %v, want %q in it", err, want)
				}
			}
		})
	}
}

// After a reboot, the pod of kube-proxy has the phase Running before its container has started.
func TestStoppedContainerIsNotReportedAsABlockedPort(t *testing.T) {
	for pattern, want := range map[string]string{healthz: "port 10250", logs: "describe pod/kube-proxy-x1", execInto: "describe pod/kube-proxy-x1"} {
		p, plane, node := newNodeCheck(t)
		plane.On(pattern, kubetest.Exits(1, "failed"))
		if got := printed(p.run(t.Context(), node)); !strings.Contains(got, want) {
			t.Errorf("%s fails: got %q, want %q in it", pattern, got, want)
		}
	}
}

func TestEveryBlockedPathIsNamed(t *testing.T) {
	p, plane, node := newNodeCheck(t)
	plane.On(logs, kubetest.Exits(1, "no logs"))
	node.On(byEndpoint, kubetest.Exits(1, "connection refused"))
	err := p.run(t.Context(), node)
	for _, want := range []string{"no logs", "api.planet:7443", "connection refused"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q in it", err, want)
		}
	}
}

func TestNodeWithoutPodNetworkNeedNotBeReady(t *testing.T) {
	p, plane, node := newNodeCheck(t)
	plane.OnOutput(getNode, strings.Replace(readyNode, `"True"`, `"False"`, 1))
	p.wantReady = false
	if err := p.run(t.Context(), node); err != nil {
		t.Error(err)
	}
}

func TestCoreDNSWantsAllReplicas(t *testing.T) {
	const all = `{"metadata":{"generation":3},"spec":{"replicas":3},"status":{"observedGeneration":3,"updatedReplicas":3,"availableReplicas":3}}`
	for name, tt := range map[string]struct {
		old, new string
		ok       bool
	}{
		"all":       {"", "", true},
		"unseen":    {`"observedGeneration":3`, `"observedGeneration":2`, false},
		"old":       {`"updatedReplicas":3`, `"updatedReplicas":1`, false},
		"one is up": {`"availableReplicas":3`, `"availableReplicas":1`, false},
		"none":      {`"spec":{"replicas":3}`, `"spec":{}`, false},
	} {
		plane := kubetest.NewPlane(t, "master01")
		plane.OnOutput("kubectl * get deployment coredns *", strings.Replace(all, tt.old, tt.new, 1))
		err := checkCoreDNS(t.Context(), kube.NewClient(kubetest.Planes(plane)), nil)
		if (err == nil) != tt.ok {
			t.Errorf("%s: %v", name, err)
		}
		if err != nil && !strings.Contains(err.Error(), "get deployment coredns") {
			t.Errorf("%s: %v does not name the command", name, err)
		}
	}
}

func TestCoreDNSDoesNotWaitForTheReplicaOfASkippedHost(t *testing.T) {
	const (
		up      = `{"spec":{"nodeName":"master01"},"status":{"conditions":[{"type":"Ready","status":"True"}]}}`
		broken  = `{"spec":{"nodeName":"master01"}}`
		skipped = `{"spec":{"nodeName":"node01"}}`
	)
	for name, tt := range map[string]struct {
		pods []string
		ok   bool
	}{
		"on the skipped host": {[]string{up, skipped}, true},
		"on another host":     {[]string{up, broken}, false},
		"all on that host":    {[]string{skipped, skipped}, false},
		"not yet noticed":     {[]string{broken, strings.Replace(up, "master01", "node01", 1)}, false},
		"evicted":             {[]string{up, broken, `{"metadata":{"deletionTimestamp":"2030-01-01T00:00:00Z"},` + skipped[1:]}, false},
	} {
		plane, pods := kubetest.NewPlane(t, "master01"), strings.Join(tt.pods, ",")
		plane.OnOutput("kubectl * get pods *", `{"items":[`+pods+`]}`)
		plane.OnOutput("kubectl * get deployment coredns *",
			fmt.Sprintf(`{"spec":{"replicas":2},"status":{"updatedReplicas":2,"availableReplicas":%d}}`, strings.Count(pods, "Ready")))
		err := checkCoreDNS(t.Context(), kube.NewClient(kubetest.Planes(plane)), map[string]bool{"node01": true})
		if (err == nil) != tt.ok {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// newVerification is a cluster of one step, after which its verification comes.
func newVerification(look func(context.Context, host.Host) error) (*phase.Executor, []phase.Step) {
	m := actiontest.New("node01")
	b := &checker{cfg: Config{Hosts: map[string]host.Host{"node01": m}}}
	b.steps.Add(phase.Prepare, "node01", "file", action.File{Path: "/etc/fix", Content: []byte("fix\n")})
	p := &deferredCheck{check: look, prerequisites: b.watch(), hosts: b.cfg.Hosts, timeout: checkTimeout, pause: checkInterval}
	b.steps.Add(phase.Verify, "node01", "works", action.Check{Name: "node01 works", Test: p.run}, "prepare/node01/")
	return &phase.Executor{Hosts: b.cfg.Hosts}, b.steps
}

func TestWhatIsBrokenCanBePlannedAndRepaired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, steps := newVerification(func(ctx context.Context, h host.Host) error {
			_, err := h.Stat(ctx, "/etc/fix")
			return err
		})
		p, err := e.Plan(t.Context(), steps)
		if err != nil || p.Changes() != 1 {
			t.Fatalf("a plan of %d changes, %v", p.Changes(), err)
		}
		if _, err := e.Apply(t.Context(), steps); err != nil {
			t.Fatal(err)
		}
		if p, err := e.Plan(t.Context(), steps); err != nil || p.Changes() != 0 {
			t.Errorf("afterwards %d changes, %v", p.Changes(), err)
		}
	})
}

func TestApplyFailsIfVerificationFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		looks := 0
		e, steps := newVerification(func(context.Context, host.Host) error {
			looks++
			return cli.Hint(errors.New("it is dark"), "make light")
		})
		if _, err := e.Plan(t.Context(), steps); err != nil {
			t.Fatal(err)
		}
		looks = 0
		r, err := e.Apply(t.Context(), steps)
		if err == nil || !strings.Contains(err.Error(), "it is dark") || r.Steps[1].State != phase.StateFailed {
			t.Errorf("got %v, %+v", err, r.Steps)
		}
		if most := int(checkTimeout/checkInterval) + 1; looks < 10 || looks > most {
			t.Errorf("%d looks, want up to %d", looks, most)
		}
		// Now nothing is to be done, and still it does not work.
		if _, err := e.Plan(t.Context(), steps); err == nil {
			t.Error("a plan of a cluster that is finished and does not work")
		}
	})
}

func TestPlanIsTheSameInWhateverOrderHostsAreSeen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, steps := newVerification(func(context.Context, host.Host) error { return errors.New("it is dark") })
		if err := steps[1].Action.Verify(t.Context(), e.Hosts["node01"]); err != nil { // before the first step was looked at
			t.Errorf("got %v while there is something to do", err)
		}
	})
}

func TestCheckWaitsForStartup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		looks := 0
		e, steps := newVerification(func(context.Context, host.Host) error {
			if looks++; looks < 5 {
				return errors.New("not yet")
			}
			return nil
		})
		if _, err := e.Apply(t.Context(), steps); err != nil || looks != 5 {
			t.Errorf("%d looks, %v", looks, err)
		}
	})
}

func TestCheckDoesNotRetryPermanentErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, plane, node := newNodeCheck(t)
		plane.OnOutput(getNode, strings.Replace(readyNode, "192.168.20.101", "10.0.2.15", 1))
		looks := 0
		e, steps := newVerification(func(ctx context.Context, _ host.Host) error {
			looks++
			return p.run(ctx, node)
		})
		if _, err := e.Apply(t.Context(), steps); err == nil || looks != 1 {
			t.Errorf("%d looks, %v", looks, err)
		}
	})
}

func TestChecksOfRemovedAddonsAreSkippedWithAWarning(t *testing.T) {
	p, plane, node := newNodeCheck(t)
	var warnings []string
	p.addons.warn = func(text string) { warnings = append(warnings, text) }
	plane.OnOutput(pods, "")
	plane.OnOutput("kubectl * get daemonset/kube-proxy *", "")
	plane.OnOutput("kubectl * get deployment/coredns *", "deployment.apps/coredns")
	fails := func(context.Context, host.Host) error { return errors.New("no answer") }
	if err := errors.Join(p.run(t.Context(), node), p.addons.needing(fails, kube.CoreDNS, kube.KubeProxy)(t.Context(), node)); err != nil || len(warnings) != 1 {
		t.Errorf("%v, warnings %q", err, warnings)
	}
	if p.addons.needing(fails, kube.CoreDNS)(t.Context(), node) == nil {
		t.Error("the check of an add-on that exists is skipped")
	}
}
