//go:build e2ekube

package kubelab_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// ptpConflist has the plug-ins of kind's pod network: a routed veth pair for each pod, and no bridge as in kubeinit's.
const ptpConflist = `{"cniVersion": "0.3.1", "name": "ptp", "plugins": [
{"type": "ptp", "ipam": {"type": "host-local", "ranges": [[{"subnet": %q}]], "routes": [{"dst": "0.0.0.0/0"}]}},
{"type": "portmap", "capabilities": {"portMappings": true}}]}
`

// localExperiment has a pod on each node, and runs a program and a directory that no node has.
const localExperiment = `apiVersion: planetmesh.io/v1alpha1
kind: Experiment
metadata: {name: local}
spec:
  timeout: 3m
  images: {program: build/workload, tree: build}
---
apiVersion: planetmesh.io/v1alpha1
kind: Planet
metadata: {name: local}
spec:
  sites: [{name: a}, {name: b}]
  links: [{from: a, to: b, delay: 100ms}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: local}
spec:
  parallelism: 2
  template:
    metadata: {labels: {app: local}}
    spec:
      restartPolicy: Never
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: local}}}]
      initContainers: [{name: tree, image: tree, command: [/workload, --version]}]
      containers: [{name: program, image: program, args: [blocks]}]
`

// addUser gives the user $1 the role edit in a namespace with Pod Security "baseline", and a kubeconfig.
const addUser = `set -e; export KUBECONFIG=/etc/kubernetes/admin.conf
kubectl create namespace $1
kubectl label namespace $1 pod-security.kubernetes.io/enforce=baseline
kubectl -n $1 create rolebinding $1 --clusterrole=edit --user=$1
kubeadm kubeconfig user --client-name $1 > $1.conf
kubectl --kubeconfig $1.conf config set-context --current --namespace $1
`

// session runs shell commands on master01.
type session struct {
	*testing.T
	w *kubelab.World
}

// want runs a command, and checks its exit code and the parts of its output.
func (s session) want(code int, command string, parts ...string) string {
	s.Helper()
	out := mustSSH(s.T, s.w, "master01", "export KUBECONFIG=/etc/kubernetes/admin.conf; ("+command+") 2>&1; echo exit code $?", "")
	s.Logf("$ %s\n%s", command, out)
	for _, part := range append(parts, fmt.Sprintf("exit code %d\n", code)) {
		if !strings.Contains(out, part) {
			s.Fatalf("the output lacks %q", part)
		}
	}
	return out
}

func TestTestBedWorksOnAClusterThatKubeinitDidNotBuild(t *testing.T) {
	w := newCluster(t, "iptables", ptpConflist)
	s := session{t, w}
	for _, name := range []string{"kubectl-planet", "planet-agent"} {
		program, err := os.ReadFile(filepath.Join("../../bin", name))
		if err != nil {
			t.Fatalf("%v; run make e2e-kubelab", err)
		}
		mustSSH(t, w, "master01", "install /dev/stdin /usr/local/bin/"+name, string(program))
	}
	// As in a managed cluster, no node is a control plane. The controller must avoid the lent node.
	s.want(0, "kubectl taint node master01 node-role.kubernetes.io/control-plane- && kubectl label node master01 node-role.kubernetes.io/control-plane- planetmesh/lent=true")
	const image = "localhost/planet-agent:1"
	s.want(1, "kubectl planet install --timeout 15s --image "+image, "load the image into every node")
	s.want(0, "kubectl planet image /usr/local/bin/planet-agent --out agent.tar --tag "+image)
	archive := mustSSH(t, w, "master01", "cat agent.tar", "")
	for _, h := range w.Hosts() {
		mustSSH(t, w, h.Name(), "ctr -n k8s.io images import -", archive)
	}
	s.want(0, "kubectl planet install --image "+image, "on master01 and node01", "ms directly", "ms through a Service", "is ready")
	s.want(0, "kubectl -n planet-system get pods -l app.kubernetes.io/name=planet-controller -o wide", "node01")

	mustSSH(t, w, "node01", "nft add table ip firewall && nft 'add chain ip firewall forward { type filter hook forward priority 0; udp dport 17947 drop; }'", "")
	s.want(1, "kubectl planet install --image "+image, "got no reply", "drops UDP port 17947")
	mustSSH(t, w, "node01", "nft delete table ip firewall", "")
	s.want(0, "kubectl -n planet-system get pods,services,planets -l planetmesh.io/self-test", "No resources found")

	for _, user := range []string{"alice", "bob"} {
		mustSSH(t, w, "master01", "sh -s "+user, addUser)
	}
	const alice, bob = "KUBECONFIG=alice.conf kubectl ", "KUBECONFIG=bob.conf kubectl "
	mustSSH(t, w, "master01", "mkdir build && cp /usr/local/bin/planet-agent build/workload && cat > local.yaml", localExperiment)
	digest := regexp.MustCompile(`image program .*(sha256:\w+)`).FindStringSubmatch(s.want(0, alice+"planet run local.yaml", "uploading the image program"))[1]
	s.want(0, "grep -r "+digest+" local-results/runs/*/run.json", `"imageID"`)
	s.want(0, "grep -w supervise local-results/runs/*/manifests.json")
	s.want(1, bob+"planet run local-results/local.tar.gz --backend cluster", "does not include the image program", "--archive-images")
	s.want(0, alice+"planet run local.yaml --archive-images")
	// The replay has nothing but the archive.
	s.want(0, "mv build elsewhere")
	for _, h := range w.Hosts() {
		mustSSH(t, w, h.Name(), "ctr -n k8s.io images rm --sync $(ctr -n k8s.io images ls | awk '/^127.0.0.1/ {d[$3]} {n[$1] = $3} END {for (i in n) if (n[i] in d) print i}')", "")
	}
	s.want(3, bob+"planet run local-results/local.tar.gz --backend cluster", digest, "verdict: undecided",
		"the same locations and the same images")
	s.want(0, alice+"get pods && "+bob+"get pods", "No resources found in alice", "No resources found in bob")
	s.want(0, "kubectl planet uninstall --yes")
}
