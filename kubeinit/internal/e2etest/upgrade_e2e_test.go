//go:build e2ekube

package e2etest

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// upgradeInventory has three control planes in site 10 and two workers in site 20. Its parameters are version and
// source.
const upgradeInventory = `
cluster:
  name: planet
  version: "%s"
%s  allowCgroupV1: true
  containerd:
    extraToml: |
      [plugins."io.containerd.grpc.v1.cri"]
      restrict_oom_score_adj = true
  kubeProxy: {conntrackMaxPerCore: 0, conntrackMin: 0}
sites:
  - {name: site10, prefixes: [192.168.10.0/24], gateways: [gw10]}
  - {name: site20, prefixes: [192.168.20.0/24], gateways: [gw20]}
hosts:
  - {name: gw10, site: site10, nodeIP: 192.168.10.1, roles: [gateway]}
  - {name: gw20, site: site20, nodeIP: 192.168.20.1, roles: [gateway]}
  - {name: master01, site: site10, nodeIP: 192.168.10.101, roles: [control-plane, worker]}
  - {name: master02, site: site10, nodeIP: 192.168.10.102, roles: [control-plane]}
  - {name: master03, site: site10, nodeIP: 192.168.10.103, roles: [control-plane]}
  - {name: node01, site: site20, nodeIP: 192.168.20.101, roles: [worker]}
  - {name: node02, site: site20, nodeIP: 192.168.20.102, roles: [worker]}
`

// shopDeployment follows docs/kubernetes/operations.md: its pods run on several nodes, and keep serving while they
// terminate.
const shopDeployment = `
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 3
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: shop}}}
      containers:
      - name: web
        image: lab.planetmesh/web:1
        readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
        lifecycle: {preStop: {sleep: {seconds: 5}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: shop}
spec: {minAvailable: 2, selector: {matchLabels: {app: shop}}}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {selector: {app: shop}, ports: [{port: 80, targetPort: 8080}]}
`

// httpLoad sends requests to a Service from several hosts, each over a new connection, and records the failures.
type httpLoad struct {
	cancel context.CancelFunc
	done   sync.WaitGroup

	mu       sync.Mutex // guards all below
	requests int
	failed   []string
}

func (c *cluster) startLoad(service string, hosts ...string) *httpLoad {
	c.awaitService(service, hosts...)
	ctx, cancel := context.WithCancel(c.t.Context())
	l := &httpLoad{cancel: cancel}
	for _, name := range hosts {
		client := &http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{
			DisableKeepAlives: true,
			DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
				return c.world.Host(name).Net().Dial(ctx, network, address)
			},
		}}
		l.done.Go(func() { // ends with stop
			for t := time.NewTicker(50 * time.Millisecond); ctx.Err() == nil; <-t.C {
				l.request(ctx, client, name, "http://"+service+"/")
			}
		})
	}
	return l
}

func (l *httpLoad) request(ctx context.Context, client *http.Client, name, url string) {
	began := time.Now()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err == nil {
		var r *http.Response
		if r, err = client.Do(request); err == nil {
			_, err = io.Copy(io.Discard, r.Body)
			r.Body.Close()
			if r.StatusCode != http.StatusOK {
				err = fmt.Errorf("status %s", r.Status)
			}
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if ctx.Err() != nil {
		return // stop cancelled the request
	}
	l.requests++
	if err != nil {
		l.failed = append(l.failed, fmt.Sprintf("%s from %s after %v: %v", began.Format("15:04:05.000"), name, time.Since(began), err))
	}
}

// stop cancels the requests and waits for the goroutines.
func (l *httpLoad) stop() {
	l.cancel()
	l.done.Wait()
}

// createBundle creates the bundle of a release.
func (c *cluster) createBundle(minor string) *kubelab.Assets {
	c.t.Helper()
	a, err := c.world.Assets().Release(c.t.Context(), minor)
	if err != nil {
		c.t.Fatal(err)
	}
	binaries, images := c.bundleInputs(a)
	c.t.Log(c.kubeinitWithoutInventory("bundle", "create", "--version", a.Version(), "--out", minor+".bundle", "--binaries", binaries, "--image", images))
	return a
}

// A Service is under load throughout. The first upgrade is killed four times.
func TestUpgradeOverTwoMinorVersions(t *testing.T) {
	c := newCluster(t, kubelab.Options{Version: "1.35", Hosts: []string{"master01", "master02", "master03", "node01", "node02"}})
	c.writeInventory(fmt.Appendf(nil, upgradeInventory, "1.35", ""))
	c.mustKubeinit("apply", "--yes")
	cmd := c.world.Host("master01").Command(t.Context(), "kubectl", "apply", "-f", "-")
	cmd.Stdin = strings.NewReader(shopDeployment)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	c.kubectl("rollout", "status", "deployment/shop", "--timeout=180s")
	load := c.startLoad(c.kubectl("get", "service", "shop", "-o", "jsonpath={.spec.clusterIP}")+":80", "master02", "node01", "node02")
	defer load.stop()

	for i, minor := range []string{"1.36", "1.37"} {
		version := c.createBundle(minor).Version()
		c.writeInventory(fmt.Appendf(nil, upgradeInventory, minor, "  source: bundle\n  bundle: "+minor+".bundle\n"))
		if code, out := c.kubeinit("apply", "--yes"); code != 3 || !strings.Contains(out, "hint: kubeinit upgrade") {
			t.Errorf("apply to another version: exit code %d\n%s", code, out)
		}
		t.Logf("plan:\n%s", c.mustKubeinit("upgrade", "--dry-run"))
		if i == 0 {
			for _, words := range [][]string{
				// Which control plane is the first follows from measurements.
				{`"step":"control-plane/`, `/kubeadm-upgrade"`, `"output"`, "Waiting for the kubelet to restart"},
				{`"step":"control-plane/`, `/kubeadm-upgrade"`, `"done"`},
				{`"step":"nodes/node01/drain"`, `"output"`},
				{`"step":"nodes/node01/kubelet"`, `"done"`},
			} {
				t.Logf("upgrade is killed at %v", words)
				if !c.killAt("upgrade", words...) {
					t.Error("kubeinit ended before the kill")
				}
			}
		}
		began := time.Now()
		t.Logf("upgrade:\n%s", c.mustKubeinit("upgrade", "--yes", "--break-lock"))
		t.Logf("%s after %v", version, time.Since(began))
		c.assertVersion(version)
	}
	load.stop()
	t.Logf("%d requests, %d failed", load.requests, len(load.failed))
	if len(load.failed) > 0 || load.requests < 1000 {
		t.Errorf("%d of %d requests failed:\n%s", len(load.failed), load.requests, strings.Join(load.failed[:min(50, len(load.failed))], "\n"))
	}
	c.resetAndAssertClean()
}

// assertVersion checks that all components have the version, and that apply and upgrade change nothing.
func (c *cluster) assertVersion(version string) {
	c.t.Helper()
	for _, verb := range []string{"apply", "upgrade"} {
		if out := c.mustKubeinit(verb, "--yes"); !strings.Contains(out, " 0 changes") {
			c.t.Errorf("another %s:\n%s", verb, out)
		}
	}
	for what, got := range map[string]string{
		"kubelets":    c.kubectl("get", "nodes", "-o", "jsonpath={.items[*].status.nodeInfo.kubeletVersion}"),
		"API servers": c.kubectl("-n", "kube-system", "get", "pods", "-l", "component=kube-apiserver", "-o", "jsonpath={.items[*].spec.containers[0].image}"),
		"kube-proxy":  c.kubectl("-n", "kube-system", "get", "pods", "-l", "k8s-app=kube-proxy", "-o", "jsonpath={.items[*].spec.containers[0].image}"),
	} {
		want := map[string]int{"API servers": 3}[what]
		if want == 0 {
			want = 5
		}
		if f := strings.Fields(got); len(f) != want || strings.Count(got, version) != want {
			c.t.Errorf("%s: %q, want %d of %s", what, got, want, version)
		}
	}
}
