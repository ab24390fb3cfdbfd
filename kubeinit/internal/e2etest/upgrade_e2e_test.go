//go:build e2ekube

package e2etest

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
)

// threePlanes are three control planes in site 10 and two workers in site 20, of a version
// out of a source.
const threePlanes = `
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

// webSpread is a workload as docs/kubeinit-operations.md asks for it: its pods are on several nodes,
// and answer on until everybody knows that they end.
const webSpread = `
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

// customer reads a Service from some machines, each time by a new connection, and remembers
// what did not succeed.
type customer struct {
	stop context.CancelFunc
	done sync.WaitGroup

	mu     sync.Mutex // guards all below
	asked  int
	failed []string
}

func (d *desk) customer(service string, hosts ...string) *customer {
	ctx, stop := context.WithCancel(d.t.Context())
	c := &customer{stop: stop}
	for _, name := range hosts {
		client := &http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{
			DisableKeepAlives: true,
			DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
				return d.world.Host(name).Net().Dial(ctx, network, address)
			},
		}}
		c.done.Go(func() { // ends with leave
			for t := time.NewTicker(50 * time.Millisecond); ctx.Err() == nil; <-t.C {
				c.ask(ctx, client, name, "http://"+service+"/")
			}
		})
	}
	return c
}

func (c *customer) ask(ctx context.Context, client *http.Client, name, url string) {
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
	c.mu.Lock()
	defer c.mu.Unlock()
	if ctx.Err() != nil {
		return // it was told to leave meanwhile
	}
	c.asked++
	if err != nil {
		c.failed = append(c.failed, fmt.Sprintf("%s from %s after %v: %v", began.Format("15:04:05.000"), name, time.Since(began), err))
	}
}

// leave ends it.
func (c *customer) leave() {
	c.stop()
	c.done.Wait()
}

// killAt kills a command without warning once a line that it prints has all of the
// words. It reports false if it ended before.
func (d *desk) killAt(verb string, words ...string) bool {
	d.t.Helper()
	c := d.world.Operator().Command(d.t.Context(), program(d.t, "kubeinit"), verb, "--yes", "--json", "--break-lock", "-f", "cluster.yaml")
	var problems bytes.Buffer
	c.Stderr = &problems
	out, err := c.StdoutPipe()
	if err != nil {
		d.t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		d.t.Fatal(err)
	}
	killed, last := false, ""
	lines := bufio.NewScanner(out)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		last = lines.Text()
		if !killed && !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(last, w) }) {
			killed = true
			if err := c.Process.Kill(); err != nil {
				d.t.Error(err)
			}
		}
	}
	if err := c.Wait(); !killed {
		d.t.Logf("it ended: %v\n%.4000s\n%s", err, last, &problems)
	}
	return killed
}

// bundleOf makes a bundle of a release.
func (d *desk) bundleOf(minor string) *kubelab.Assets {
	d.t.Helper()
	a, err := d.world.Assets().Release(d.t.Context(), minor)
	if err != nil {
		d.t.Fatal(err)
	}
	binaries, images := d.partsOf(a)
	d.t.Log(d.operator("bundle", "create", "--version", a.Version(), "--out", minor+".bundle", "--binaries", binaries, "--image", images))
	return a
}

// TestUpgradeOverTwoMinorVersions has customers at a Service all the time. The first
// upgrade is killed where it matters.
func TestUpgradeOverTwoMinorVersions(t *testing.T) {
	d := newWorld(t, kubelab.Options{Version: "1.35", Hosts: []string{"master01", "master02", "master03", "node01", "node02"}})
	d.writeInventory(fmt.Appendf(nil, threePlanes, "1.35", ""))
	d.mustKubeinit("apply", "--yes")
	c := d.world.Host("master01").Command(t.Context(), "kubectl", "apply", "-f", "-")
	c.Stdin = strings.NewReader(webSpread)
	if out, err := c.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	d.kubectl("rollout", "status", "deployment/shop", "--timeout=180s")
	customers := d.customer(d.kubectl("get", "service", "shop", "-o", "jsonpath={.spec.clusterIP}")+":80", "master02", "node01", "node02")
	defer customers.leave()

	for i, minor := range []string{"1.36", "1.37"} {
		version := d.bundleOf(minor).Version()
		d.writeInventory(fmt.Appendf(nil, threePlanes, minor, "  source: bundle\n  bundle: "+minor+".bundle\n"))
		if code, out := d.kubeinit("apply", "--yes"); code != 3 || !strings.Contains(out, "hint: kubeinit upgrade") {
			t.Errorf("apply to another version: exit code %d\n%s", code, out)
		}
		t.Logf("plan:\n%s", d.mustKubeinit("upgrade", "--dry-run"))
		if i == 0 {
			for _, words := range [][]string{
				// Which control plane is the first follows from measurements.
				{`"step":"control-plane/`, `/kubeadm-upgrade"`, `"output"`, "Waiting for the kubelet to restart"},
				{`"step":"control-plane/`, `/kubeadm-upgrade"`, `"done"`},
				{`"step":"nodes/node01/drain"`, `"output"`},
				{`"step":"nodes/node01/kubelet"`, `"done"`},
			} {
				t.Logf("upgrade is killed at %v", words)
				if !d.killAt("upgrade", words...) {
					t.Error("it ended before")
				}
			}
		}
		began := time.Now()
		t.Logf("upgrade:\n%s", d.mustKubeinit("upgrade", "--yes", "--break-lock"))
		t.Logf("%s after %v", version, time.Since(began))
		d.runsEverywhere(version)
	}
	customers.leave()
	t.Logf("%d requests, %d failed", customers.asked, len(customers.failed))
	if len(customers.failed) > 0 || customers.asked < 1000 {
		t.Errorf("%d of %d requests failed:\n%s", len(customers.failed), customers.asked, strings.Join(customers.failed[:min(50, len(customers.failed))], "\n"))
	}
	d.gone()
}

// runsEverywhere checks that nothing of another version is left, and nothing to do.
func (d *desk) runsEverywhere(version string) {
	d.t.Helper()
	for _, verb := range []string{"apply", "upgrade"} {
		if out := d.mustKubeinit(verb, "--yes"); !strings.Contains(out, " 0 changes") {
			d.t.Errorf("another %s:\n%s", verb, out)
		}
	}
	for what, got := range map[string]string{
		"kubelets":    d.kubectl("get", "nodes", "-o", "jsonpath={.items[*].status.nodeInfo.kubeletVersion}"),
		"API servers": d.kubectl("-n", "kube-system", "get", "pods", "-l", "component=kube-apiserver", "-o", "jsonpath={.items[*].spec.containers[0].image}"),
		"kube-proxy":  d.kubectl("-n", "kube-system", "get", "pods", "-l", "k8s-app=kube-proxy", "-o", "jsonpath={.items[*].spec.containers[0].image}"),
	} {
		want := map[string]int{"API servers": 3}[what]
		if want == 0 {
			want = 5
		}
		if f := strings.Fields(got); len(f) != want || strings.Count(got, version) != want {
			d.t.Errorf("%s: %q, want %d of %s", what, got, want, version)
		}
	}
}
