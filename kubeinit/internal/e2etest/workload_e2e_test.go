//go:build e2ekube

package e2etest

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

const webDaemonSet = `
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      tolerations: [{operator: Exists}]
      containers:
      - name: web
        image: ` + kubelab.WebImage + `
        imagePullPolicy: IfNotPresent
        ports: [{containerPort: 8080, hostPort: 8081}]
        env: [{name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: NodePort
  selector: {app: web}
  ports: [{port: 8080, nodePort: 30080}]
`

// deployWeb runs the web server on all nodes, and returns the names of its pods by node once the Service answers on
// each node.
func (c *cluster) deployWeb(nodes int) map[string]string {
	c.t.Helper()
	cmd := c.world.Host("master01").Command(c.t.Context(), "kubectl", "apply", "-f", "-")
	cmd.Stdin = strings.NewReader(webDaemonSet)
	if out, err := cmd.CombinedOutput(); err != nil {
		c.t.Fatalf("%v: %s", err, out)
	}
	c.kubectl("rollout", "status", "daemonset/web", "--timeout=180s")
	pods := map[string]string{}
	for line := range strings.Lines(c.kubectl("get", "pods", "-l", "app=web", "-o", `jsonpath={range .items[*]}{.spec.nodeName} {.metadata.name}{"\n"}{end}`)) {
		if f := strings.Fields(line); len(f) == 2 {
			pods[f[0]] = f[1]
		}
	}
	if len(pods) != nodes {
		c.t.Fatalf("web runs on %v, want %d nodes", pods, nodes)
	}
	c.awaitService(c.kubectl("get", "service", "web", "-o", "jsonpath={.spec.clusterIP}")+":8080", slices.Collect(maps.Keys(pods))...)
	return pods
}

// awaitService waits for the first answer of a new Service on each node. kube-proxy rejects connections until it has
// synchronised the endpoints, and does that at most once a second (minSyncPeriod).
func (c *cluster) awaitService(address string, nodes ...string) {
	c.t.Helper()
	for _, node := range nodes {
		testwait.Until(c.t, func() error {
			_, err := c.world.Host(node).Exec(c.t.Context(), "curl", "-fsS", "--max-time", "5", "http://"+address+"/")
			return err
		})
	}
}

// httpGet sends a request from a pod to port 8080 of an address.
func (c *cluster) httpGet(pod, address string) string {
	c.t.Helper()
	if strings.Contains(address, ":") {
		address = "[" + address + "]"
	}
	out, err := c.kubectlOn("master01", "exec", pod, "--", "/web", "-get", "http://"+address+":8080/")
	if err != nil {
		return err.Error()
	}
	return out
}

// With a KUBE_VERSION other than the default, make e2e-kube runs only this scenario.
func podsRunOnThisVersion(t *testing.T, c *cluster) {
	c.ensureInstalled()
	pods := c.deployWeb(3)
	addresses := strings.Fields(c.kubectl("get", "pods", "-l", "app=web", "-o", "jsonpath={.items[*].status.podIP}"))
	if len(addresses) != 3 {
		t.Errorf("addresses of pods: %q", addresses)
	}
	for node, pod := range pods {
		for _, to := range append(addresses, "web.default.svc.cluster.local") {
			if out, err := c.kubectlOn("master02", "exec", pod, "--", "/web", "-get", "http://"+to+":8080/"); err != nil {
				t.Errorf("the pod on %s requests %s: %v\n%s", node, to, err, out)
			}
		}
	}
	want := strings.TrimPrefix(c.world.Assets().Version(), "v")
	if got := c.kubectl("get", "nodes", "-o", "jsonpath={.items[*].status.nodeInfo.kubeletVersion}"); strings.Count(got, want) != 3 {
		t.Errorf("kubelets %q, want %s", got, want)
	}
}
