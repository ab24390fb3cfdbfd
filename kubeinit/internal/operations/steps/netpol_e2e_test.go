//go:build e2ekube

package steps

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/lab/kubelab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// policyPods run on two nodes. The policies let only web reach db, on one port, and deny all egress of jail.
var policyPods = []struct{ name, app, node, address string }{
	{"db", "db", "node01", "10.128.16.2"},
	{"web", "web", "node01", "10.128.16.3"},
	{"other", "other", "node01", "10.128.16.4"},
	{"jail", "jail", "node01", "10.128.16.5"},
	{"farweb", "web", "node03", "10.128.32.2"},
	{"farother", "other", "node03", "10.128.32.3"},
}

const networkPolicies = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress: [{from: [{podSelector: {matchLabels: {app: web}}}], ports: [{port: 80}]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: jail}
spec: {podSelector: {matchLabels: {app: jail}}, policyTypes: [Egress]}
`

// policyFlows are "from to port", and whether the policies allow it.
var policyFlows = map[string]bool{
	"web 10.128.16.2 80":      true,
	"web 10.128.16.2 81":      false,
	"other 10.128.16.2 80":    false,
	"farweb 10.128.16.2 80":   true,
	"farother 10.128.16.2 80": false,
	"db 10.128.32.3 80":       true,
	"other 10.128.16.5 80":    true,
	"jail 10.128.16.4 80":     false,
	"jail 10.128.32.3 80":     false,
	"jail 203.0.113.1 80":     false, // outside of the mesh, behind SNAT
	"other 203.0.113.1 80":    true,
}

// policyNode runs on node01. The script sets up the pod network, pods with the real CNI plug-ins, and a router with the
// pods of another node. Its arguments are the command of the policy engine.
const policyNode = `set -eu
ip address add 192.0.2.2/24 dev eth0; ip link set eth0 up
sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
for name in router db web other jail farweb farother; do ip netns add $name; done
ip link add lan0 type veth peer name lan0 netns router
ip address add 192.168.20.101/24 dev lan0; ip link set lan0 up; ip route add default via 192.168.20.1
ip netns exec router sh -ec 'sysctl -qw net.ipv4.ip_forward=1; ip link set lo up; ip address add 203.0.113.1 dev lo
	ip address add 192.168.20.1/24 dev lan0; ip link set lan0 up; ip route add 10.128.16.0/24 via 192.168.20.101'
n=2
for name in farweb farother; do
	ip -n router link add $name up type veth peer name eth0 netns $name
	ip -n router address add 10.128.32.1 peer 10.128.32.$n dev $name
	ip netns exec $name sh -ec "ip address add 10.128.32.$n peer 10.128.32.1 dev eth0; ip link set eth0 up; ip route add default via 10.128.32.1"
	n=$((n + 1))
done
/etc/kubeinit/podnet up
for name in db web other jail; do
	CNI_COMMAND=ADD CNI_CONTAINERID=$name CNI_NETNS=/var/run/netns/$name CNI_IFNAME=eth0 CNI_PATH=/cni /cni/bridge </bridge.json >/dev/null
done
mkdir /www; echo hello >/www/index.html
for name in router db other jail farother; do ip netns exec $name httpd -h /www -p 80; done
ip netns exec db httpd -h /www -p 81
try() (
	while read -r from to port; do
		{
			if ip netns exec $from timeout 8 wget -qO /dev/null http://$to:$port/; then passes=true; else passes=false; fi 2>/dev/null
			echo "$1: $from $to $port $passes"
		} &
	done </flows
	wait
)
start() {
	KUBERNETES_SERVICE_HOST=192.0.2.1 KUBERNETES_SERVICE_PORT=6443 "$@" 2>/engine.log &
	for _ in $(seq 300); do nft list ruleset | grep -q 10.128.16.5 && grep -q . /proc/net/netfilter/nfnetlink_queue && break; sleep 1; done
}
try before
setsid /etc/kubeinit/policies hold &
/etc/kubeinit/policies await
try booted
timeout 8 wget -qO /dev/null http://10.128.16.2/ && echo "the node reaches its pod"
start "$@"
try running
queued() { read -r _ _ _ _ _ _ _ packets _ </proc/net/netfilter/nfnetlink_queue; echo $packets; }
first=$(queued)
ip netns exec other bash -c 'for _ in $(seq 20); do echo; sleep 0.2; done >/dev/udp/10.128.32.99/9'
echo "the engine saw $(($(queued) - first)) of 20 unanswered datagrams"
nft flush ruleset; /etc/kubeinit/podnet up
try flushed
kill $!; wait $! || true
try stopped
start "$@"
kill -9 $!
try killed
tail -n 20 /engine.log
`

// policyLab is an API server, and a TAP link to a QEMU guest.
type policyLab struct {
	*testing.T
	host   *netlab.Host
	assets *kubelab.Assets
}

func (l policyLab) must(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l policyLab) kubectl(input string, args ...string) (string, error) {
	c := l.host.Command(l.Context(), l.assets.Program("kubectl"),
		append([]string{"--server=https://192.0.2.1:6443", "--certificate-authority=pki/apiserver.crt", "--token=admin"}, args...)...)
	c.Stdin = strings.NewReader(input)
	out, err := c.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("kubectl %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return string(out), err
}

func (l policyLab) mustKubectl(input string, args ...string) string {
	l.Helper()
	out, err := l.kubectl(input, args...)
	l.must(err)
	return out
}

func (l policyLab) serve() {
	_, err := l.host.Run(l.Context(), "sh", "-ec", `ip tuntap add tap0 mode tap; ip address add 192.0.2.1/24 dev tap0; ip link set tap0 up
		echo admin,admin,1,system:masters >tokens; ssh-keygen -q -t rsa -m pem -N '' -f accounts`)
	l.must(err)
	_, err = l.host.Start(l.Context(), l.assets.Program("etcd"))
	l.must(err)
	api, err := l.host.Start(l.Context(), l.assets.Program("kube-apiserver"), "--etcd-servers=http://127.0.0.1:2379", "--cert-dir=pki",
		"--advertise-address=192.0.2.1", "--token-auth-file=tokens", "--authorization-mode=RBAC", "--allow-privileged",
		"--service-account-issuer=https://lab", "--service-account-key-file=accounts", "--service-account-signing-key-file=accounts",
		"--service-cluster-ip-range=10.96.0.0/16", "--disable-admission-plugins=ServiceAccount")
	l.must(err)
	testwait.UntilWithin(l, 3*time.Minute, func() error {
		if _, err := l.kubectl("", "get", "--raw=/readyz"); err != nil {
			return fmt.Errorf("%w\n%s", err, api.Log())
		}
		return nil
	})
}

// nodeFiles are those that kubeinit puts on node01, and the configuration that a runtime gives
// the first plug-in out of them.
func (l policyLab) nodeFiles() map[string]string {
	prefix, addr := netip.MustParsePrefix, netip.MustParseAddr
	files, err := podnet.Files(podnet.Network{
		Cluster: "planet", Supernet: prefix("10.128.0.0/14"), Services: prefix("10.96.0.0/16"), MTU: 1380,
		Sites: []podnet.Site{
			{Name: "s20", LANs: []netip.Prefix{prefix("192.168.20.0/24")}, Block: prefix("10.128.16.0/20"), Gateway: addr("192.168.20.1")},
			{Name: "s30", LANs: []netip.Prefix{prefix("192.168.30.0/24")}, Block: prefix("10.128.32.0/20"), Gateway: addr("192.168.30.1")},
		},
		Nodes: []podnet.Node{
			{Name: "node01", Site: "s20", Address: addr("192.168.20.101"), Range: prefix("10.128.16.0/24")},
			{Name: "node03", Site: "s30", Address: addr("192.168.30.101"), Range: prefix("10.128.32.0/24")},
		},
	}, "node01")
	l.must(err)
	out := make(map[string]string)
	for _, f := range append(files, podnet.PolicyFiles()...) {
		out[f.Path] = string(f.Data)
		if filepath.Ext(f.Path) != ".conflist" {
			continue
		}
		var list struct {
			CNIVersion, Name string
			Plugins          []map[string]any
		}
		l.must(json.Unmarshal(f.Data, &list))
		list.Plugins[0]["cniVersion"], list.Plugins[0]["name"] = list.CNIVersion, list.Name
		out["/bridge.json"] = string(kube.JSON(list.Plugins[0]))
	}
	return out
}

// The engine needs nft_queue, so its node is a guest with the distribution's kernel. It runs with
// the arguments and the rights that kubeinit gives it.
func TestEngineEnforcesNetworkPoliciesOnOurPodNetwork(t *testing.T) {
	w, err := kubelab.Start(t.Context(), kubelab.Options{Containerd: kubelab.ContainerdConfigured, Hosts: []string{"master01"}, Logf: t.Logf})
	if err != nil {
		t.Fatal(err)
	}
	l := policyLab{t, w.Host("master01").Net(), w.Assets()}
	defer func() { l.must(w.Close()) }()
	if module, err := os.ReadFile("../../../../lab/kubelab/mod/netpol11/go.mod"); !strings.Contains(string(module), engine+" "+engineTag+" ") {
		t.Fatalf("the laboratory builds another engine than %s: %v", engineTag, err)
	}
	program, err := l.assets.PolicyEngine(t.Context())
	l.must(err)
	l.serve()
	l.mustKubectl(string(engineObjects(engine)), "apply", "-f", "-")
	l.mustKubectl(networkPolicies, "apply", "-f", "-")
	for _, p := range policyPods {
		l.mustKubectl("", "run", p.name, "--image=web", "--labels=app="+p.app, `--overrides={"spec": {"nodeName": "`+p.node+`"}}`)
		l.mustKubectl("", "patch", "pod", p.name, "--subresource=status", "--type=merge",
			fmt.Sprintf(`--patch={"status": {"phase": "Running", "podIP": %q, "podIPs": [{"ip": %[1]q}]}}`, p.address))
	}
	command := l.mustKubectl("", "-n", "kube-system", "get", "daemonset", engine, "-o", "jsonpath={.spec.template.spec.containers[0].args[*]}")
	authority, err := l.host.ReadFile("pki/apiserver.crt")
	l.must(err)

	const account = "/run-secrets/kubernetes.io/serviceaccount/" // the guest mounts an empty /run
	files := l.nodeFiles()
	files["/node.sh"], files[account+"ca.crt"] = policyNode, string(authority)
	files[account+"token"] = strings.TrimSpace(l.mustKubectl("", "-n", "kube-system", "create", "token", engine))
	for flow := range policyFlows {
		files["/flows"] += flow + "\n"
	}
	args := []string{"-p", "ip", "-p", "nft", "-p", "sleep", "-n", "tap0", "-m", "br_netfilter", "-m", "nft_queue", "-m", "nfnetlink_queue",
		"-f", program + ":/bin/netpol",
		"-p", l.assets.RootFile("usr/lib/cni/bridge"), "-p", l.assets.RootFile("usr/lib/cni/host-local")}
	for name, text := range files {
		l.must(l.host.WriteFile("guest"+name, []byte(text), 0o755))
		args = append(args, "-f", "guest"+name+":"+name)
	}
	out, err := l.host.Run(t.Context(), "../../../../.ci/guest",
		append(args, "ln -s /bin /cni; ln -s /run-secrets /run/secrets; bash /node.sh "+strings.ReplaceAll(command, "$(NODE)", "node01"))...)
	t.Log(out)
	l.must(err)
	if !strings.Contains(out, "the node reaches its pod") {
		t.Error("the kubelet's probes would fail while the engine is down")
	}
	if !regexp.MustCompile("the engine saw [1-9] of 20").MatchString(out) {
		t.Error("a stream in one direction does not leave the engine after its first packets")
	}
	for flow, allowed := range policyFlows {
		stages := map[string]bool{"before": true, "booted": false, "running": allowed, "flushed": allowed, "stopped": false, "killed": false}
		for when, passes := range stages {
			if want := fmt.Sprintf("%s: %s %t\n", when, flow, passes); !strings.Contains(out, want) {
				t.Errorf("want %q", want)
			}
		}
	}
}
