//go:build e2ekube

package e2etest

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
)

// planned are the nodes of the reference deployment and their addresses.
var planned = map[string]string{
	"master01": "192.168.10.101", "master02": "192.168.10.102", "master03": "192.168.10.103",
	"node01": "192.168.20.101", "node02": "192.168.20.102", "node03": "192.168.30.101", "node04": "192.168.30.102",
}

// newReference starts the reference deployment, with the inventory of the demo.
func newReference(t *testing.T, endpoint string, without ...string) *desk {
	t.Helper()
	d := newWorld(t, kubelab.Options{Version: "1.34"})
	d.writeInventory(referenceInventory(t, endpoint, without...))
	return d
}

// referenceInventory is the inventory of the demo without some hosts.
func referenceInventory(t *testing.T, endpoint string, without ...string) []byte {
	t.Helper()
	text, err := os.ReadFile("../../../internal/lab/demo/kube/inventory.yaml")
	if err != nil {
		t.Fatal(err)
	}
	text = bytes.Replace(text, []byte("endpoint: proxy"), []byte("endpoint: "+endpoint), 1)
	lines := slices.DeleteFunc(strings.SplitAfter(string(text), "\n"), func(line string) bool {
		return slices.ContainsFunc(without, func(name string) bool { return strings.Contains(line, "{name: "+name+",") })
	})
	return []byte(strings.Join(lines, ""))
}

func TestReferenceClusterSurvivesKillsAndALostControlPlane(t *testing.T) {
	d := newReference(t, "proxy")
	for _, words := range [][]string{
		{`"phase":"init"`, `"output"`, "certs"},
		{`"phase":"join-cp"`, `"output"`, "etcd"},
		{`"host":"node03"`, `"step":"podnet/`, `"done"`},
	} {
		t.Logf("apply is killed at %v", words)
		if !d.applyUntil(words...) {
			t.Error("it ended before")
		}
	}
	d.mustKubeinit("apply", "--yes", "--break-lock")
	d.works()
	d.lose("master01", 4*time.Minute)

	t.Log("master01 does not come back: it is taken out, and put in again as a new machine")
	d.mustKubeinit("reset", "--dead", "master01", "--break-lock")
	if out, err := d.onPlane("master02", "get", "nodes", "-o", "name"); err != nil || strings.Contains(out, "master01") {
		t.Errorf("nodes without master01: %q, %v", out, err)
	}
	if err := d.world.Host("master01").PowerOn(t.Context()); err != nil {
		t.Fatal(err)
	}
	d.mustKubeinit("reset", "master01", "--yes")
	d.mustKubeinit("apply", "--yes")
	d.works()
	d.gone()
}

func TestReferenceClusterBehindHAProxyGrows(t *testing.T) {
	d := newReference(t, "haproxy", "master03", "node04")
	d.mustKubeinit("apply", "--yes")
	if got := strings.Fields(d.kubectl("get", "nodes", "-o", "name")); len(got) != 5 {
		t.Errorf("nodes %q, want five", got)
	}
	d.writeInventory(referenceInventory(t, "haproxy"))
	d.mustKubeinit("apply", "--yes")
	d.writeInventory(referenceInventory(t, "haproxy", "node04"))
	if out := d.mustKubeinit("apply", "--yes"); !strings.Contains(out, "node node04 is not in the inventory") {
		t.Errorf("node04 is missing in the inventory:\n%s", out)
	}
	d.answers(len(d.web(len(planned))))
	d.writeInventory(referenceInventory(t, "haproxy"))
	d.mustKubeinit("apply", "--yes") // the decisions name it again
	d.works()
	d.lose("master01", 4*time.Minute)
	if err := d.world.Host("master01").PowerOn(t.Context()); err != nil {
		t.Fatal(err)
	}
	d.kubectl("wait", "--for=condition=Ready", "nodes", "--all", "--timeout=180s")
	d.mustKubeinit("apply", "--yes") // another member leads etcd since
	d.works()
	d.gone()
}

// TestThreeHostsOfThisVersion runs with every version of Kubernetes that the
// laboratory has: KUBE_VERSION names it.
func TestThreeHostsOfThisVersion(t *testing.T) {
	d := newWorld(t, kubelab.Options{Hosts: []string{"master01", "master02", "node01"}})
	d.writeInventory(append(forVersion(d.world.Assets().Version()), "  - {name: master02, site: site10, nodeIP: 192.168.10.102, roles: [control-plane]}\n"...))
	d.mustKubeinit("apply", "--yes")
	d.complete()
	pods := d.web(3)
	addresses := strings.Fields(d.kubectl("get", "pods", "-l", "app=web", "-o", "jsonpath={.items[*].status.podIP}"))
	if len(addresses) != 3 {
		t.Errorf("addresses of pods: %q", addresses)
	}
	for node, pod := range pods {
		for _, to := range append(addresses, "web.default.svc.cluster.local") {
			if out, err := d.onPlane("master02", "exec", pod, "--", "/web", "-get", "http://"+to+":8080/"); err != nil {
				t.Errorf("the pod on %s asks %s: %v\n%s", node, to, err, out)
			}
		}
	}
	want := strings.TrimPrefix(d.world.Assets().Version(), "v")
	if got := d.kubectl("get", "nodes", "-o", "jsonpath={.items[*].status.nodeInfo.kubeletVersion}"); strings.Count(got, want) != 3 {
		t.Errorf("kubelets %q, want %s", got, want)
	}
	d.gone()
}

// works checks that the reference cluster is as planned and does what clusters
// are for, from every site and every control plane.
func (d *desk) works() {
	d.t.Helper()
	d.kubectl("wait", "--for=condition=Ready", "nodes", "--all", "--timeout=180s")
	if out := d.mustKubeinit("apply", "--yes"); !strings.Contains(out, " 0 changes") {
		d.t.Errorf("another apply:\n%s", out)
	}
	got := map[string]string{}
	for line := range strings.Lines(d.kubectl("get", "nodes", "-o", `jsonpath={range .items[*]}{.metadata.name} {.status.addresses[?(@.type=="InternalIP")].address}{"\n"}{end}`)) {
		name, address, _ := strings.Cut(strings.TrimSpace(line), " ")
		got[name] = address
	}
	if fmt.Sprint(got) != fmt.Sprint(planned) {
		d.t.Errorf("InternalIPs %v, want %v", got, planned)
	}
	pods := d.web(len(planned))
	for _, plane := range []string{"master01", "master02", "master03"} {
		for node, pod := range pods {
			if out, err := d.onPlane(plane, "logs", pod); err != nil {
				d.t.Errorf("logs of %s from %s: %v\n%s", node, plane, err, out)
			}
			out, err := d.onPlane(plane, "exec", pod, "--", "/web", "-get", "http://web.default.svc.cluster.local:8080/")
			if err != nil || !strings.Contains(out, "node=") {
				d.t.Errorf("exec on %s from %s, a Service by its name: %q, %v", node, plane, out, err)
			}
		}
	}
	d.answers(len(pods))
}

// onPlane runs kubectl on a control plane.
func (d *desk) onPlane(plane string, args ...string) (string, error) {
	return d.world.Host(plane).Exec(d.t.Context(), append([]string{"kubectl"}, args...)...)
}

const webEverywhere = `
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

// web runs the laboratory's workload on all nodes and returns its pods by node.
func (d *desk) web(nodes int) map[string]string {
	d.t.Helper()
	c := d.world.Host("master01").Command(d.t.Context(), "kubectl", "apply", "-f", "-")
	c.Stdin = strings.NewReader(webEverywhere)
	if out, err := c.CombinedOutput(); err != nil {
		d.t.Fatalf("%v: %s", err, out)
	}
	d.kubectl("rollout", "status", "daemonset/web", "--timeout=180s")
	pods := map[string]string{}
	for line := range strings.Lines(d.kubectl("get", "pods", "-l", "app=web", "-o", `jsonpath={range .items[*]}{.spec.nodeName} {.metadata.name}{"\n"}{end}`)) {
		if f := strings.Fields(line); len(f) == 2 {
			pods[f[0]] = f[1]
		}
	}
	if len(pods) != nodes {
		d.t.Fatalf("web runs on %v, want %d nodes", pods, nodes)
	}
	return pods
}

// answers checks that all nodes' pods answer to all sites, by the ports of nodes
// from outside of the cluster, by those of their hosts, and by the Service on nodes.
func (d *desk) answers(pods int) {
	d.t.Helper()
	service := d.kubectl("get", "service", "web", "-o", "jsonpath={.spec.clusterIP}")
	for _, from := range []struct{ host, address string }{
		{"lb", "192.168.20.101:30080"}, {"gw20", "192.168.30.101:30080"}, {"gw30", "192.168.10.101:30080"},
		{"master02", service + ":8080"}, {"node02", service + ":8080"}, {"node04", service + ":8080"},
	} {
		// So many requests miss one of seven pods once in 10,000 times at most.
		out, err := d.world.Host(from.host).Exec(d.t.Context(), "sh", "-c", "for i in $(seq 80); do curl -sS --max-time 5 http://"+from.address+"/; done")
		if err != nil {
			d.t.Errorf("from %s to %s: %v", from.host, from.address, err)
		}
		nodes := map[string]bool{}
		for line := range strings.Lines(out) {
			_, rest, _ := strings.Cut(line, "node=")
			name, _, _ := strings.Cut(rest, " ")
			nodes[name] = true
		}
		if strings.Count(out, "\n") != 80 || len(nodes) != pods {
			d.t.Errorf("from %s to %s: %d answers of 80, of nodes %v", from.host, from.address, strings.Count(out, "\n"), nodes)
		}
	}
	for node, address := range planned { // a port of the host leads to the pod there
		out, err := d.world.Host("gw20").Exec(d.t.Context(), "curl", "-sS", "--max-time", "5", "http://"+address+":8081/")
		if err != nil || !strings.Contains(out, "node="+node+" ") {
			d.t.Errorf("from gw20 to port 8081 of %s: %q, %v", node, out, err)
		}
	}
}

// watchAPI asks an address for the API's readiness again and again, and prints
// when each question began and whether it was answered.
const watchAPI = `
end=$(($(date +%s) + $2))
while [ $(date +%s) -lt $end ]; do
	began=$(date +%s.%N)
	answer=no
	[ "$(curl -s --max-time 1 --cacert /etc/kubernetes/pki/ca.crt "$1/readyz")" != ok ] || answer=yes
	echo "$began $answer"
	sleep 0.2
done`

// endpointLoss is what users of the API may notice of the loss of a control
// plane. Through the Service it is longer: there the lost one is listed until its
// lease of 15 s has ended and others have seen that, which they look for every
// 10 s; that is measured.
const endpointLoss = 5 * time.Second

// lose takes the power of a control plane away and checks that the API answers
// through everybody's access, and soon in the Service too.
func (d *desk) lose(name string, patience time.Duration) {
	d.t.Helper()
	type watch struct{ host, way, url string }
	var watches []watch
	for node := range planned {
		if node == name {
			continue
		}
		url, err := d.world.Host(node).Exec(d.t.Context(), "sh", "-c", "sed -n 's/^ *server: //p' /etc/kubernetes/kubelet.conf")
		if err != nil {
			d.t.Fatal(err)
		}
		watches = append(watches, watch{node, "endpoint", strings.TrimSpace(url)})
		if strings.HasSuffix(node, "2") {
			watches = append(watches, watch{node, "Service", "https://" + d.kubectl("get", "service", "kubernetes", "-o", "jsonpath={.spec.clusterIP}")})
		}
	}
	outputs := make([]string, len(watches))
	var wg sync.WaitGroup
	for i, w := range watches {
		wg.Go(func() {
			out, err := d.world.Host(w.host).Exec(d.t.Context(), "sh", "-c", watchAPI, "sh", w.url, "60")
			if err != nil {
				d.t.Errorf("%s asks %s: %v", w.host, w.url, err)
			}
			outputs[i] = out
		})
	}
	began := time.Now()
	if err := d.world.Host(name).PowerOff(d.t.Context()); err != nil {
		d.t.Fatal(err)
	}
	wg.Wait()
	worst := map[string]time.Duration{}
	for i, w := range watches {
		lost, answered := lossIn(outputs[i], began)
		d.t.Logf("%s lost: %s answers on %s %.1f s after it (%d answers)", name, w.way, w.host, lost.Seconds(), answered)
		worst[w.way] = max(worst[w.way], lost)
		if answered == 0 {
			d.t.Errorf("%s never answers on %s", w.way, w.host)
		}
	}
	if worst["endpoint"] > endpointLoss {
		d.t.Errorf("answers after the loss of %s: %v, want %v at most for the endpoint", name, worst, endpointLoss)
	}
	d.t.Logf("at worst %v", worst)
	other := "master02"
	deadline := time.Now().Add(patience)
	for {
		out, err := d.onPlane(other, "get", "node", name, "-o", `jsonpath={.status.conditions[?(@.type=="Ready")].status}`)
		if err == nil && out == "Unknown" {
			return
		}
		if time.Now().After(deadline) {
			d.t.Fatalf("node %s is %q, %v", name, out, err)
		}
		d.pause(time.Second)
	}
}

// pause waits for what happens by itself in the cluster.
func (d *desk) pause(long time.Duration) {
	select {
	case <-d.t.Context().Done():
		d.t.Fatal(d.t.Context().Err())
	case <-time.After(long):
	}
}

// lossIn returns how long after an event the first question of an unbroken row
// of answered ones began, and how many were answered.
func lossIn(log string, event time.Time) (lost time.Duration, answered int) {
	broken := true
	for line := range strings.Lines(log) {
		at, answer, _ := strings.Cut(strings.TrimSpace(line), " ")
		seconds, err := strconv.ParseFloat(at, 64)
		if err != nil {
			continue
		}
		began := time.UnixMicro(int64(seconds * 1e6)).Sub(event)
		if answer != "yes" {
			broken = began >= 0 || broken
			continue
		}
		answered++
		if broken {
			lost, broken = max(began, 0), false
		}
	}
	if broken {
		answered = 0 // it never came back
	}
	return lost, answered
}
