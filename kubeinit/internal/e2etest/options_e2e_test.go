//go:build e2ekube

package e2etest

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
)

// What people want of a cluster on its second day: an audit log, other limits of nodes,
// encrypted Secrets. A cluster that runs takes it over, and gives it back.
func TestOptionsOfTheInventoryTakeEffect(t *testing.T) {
	d := newWorld(t, kubelab.Options{Hosts: []string{"master01", "master02", "node01"}})
	plain := string(forVersion(d.world.Assets().Version())) + "  - {name: master02, site: site10, nodeIP: 192.168.10.102, roles: [control-plane]}\n"
	// Logins get a proxy that refuses every connection, as a campus proxy refuses private addresses.
	const proxy = "http://127.0.0.1:3128"
	for _, h := range []string{"master01", "master02", "node01"} {
		d.on(h, "printf '%s_proxy="+proxy+"\\n' http https >> /etc/environment")
	}
	operator := d.world.Operator() // ssh takes its home directory from the user database, not from $HOME
	d.must("ssh", "-i", operator.KeyFile(), "-oUserKnownHostsFile="+operator.KnownHostsFile(), "root@192.168.10.101", "printenv", "https_proxy")
	d.before = d.snapshots()
	plain = strings.Replace(plain, "gateways: [gw10]", `gateways: [gw10], httpProxy: "`+proxy+`"`, 1)
	d.writeInventory([]byte(plain))
	d.mustKubeinit("apply", "--yes")
	if env := d.on("master01", "tr '\\0' '\\n' < /proc/$(pidof containerd)/environ"); !strings.Contains(env, "https_proxy="+proxy) {
		t.Errorf("containerd has no proxy:\n%s", env)
	}
	d.kubectl("create", "secret", "generic", "early", "--from-literal=a=visible")
	if got := d.storedSecret("early"); !strings.Contains(got, "visible") {
		t.Fatalf("etcd has %q", got)
	}

	policy := "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]\n"
	if err := d.world.Operator().Net().WriteFile(filepath.Join(d.world.Operator().Home(), "audit.yaml"), []byte(policy), 0o644); err != nil {
		t.Fatal(err)
	}
	with := func(lines string) {
		text := strings.Replace(plain, "cluster:\n", "cluster:\n"+lines, 1)
		d.writeInventory([]byte(strings.Replace(text, "kubeProxy: {", "kubeProxy: {mode: iptables, ", 1)))
	}
	with("  encryptSecrets: true\n  workerLatency: medium\n  apiServer: {audit-policy-file: audit.yaml, event-ttl: 2h}\n  kubelet: {maxPods: 77}\n")
	t.Logf("apply:\n%s", d.mustKubeinit("apply", "--yes"))
	for _, h := range []string{"master01", "master02"} {
		flags := d.on(h, "tr '\\0' '\\n' < /proc/$(pidof kube-apiserver)/cmdline; tail -n 1 /var/log/kubernetes/audit/audit.log")
		if !strings.Contains(flags, "--event-ttl=2h\n") || !strings.Contains(flags, `"apiVersion":"audit.k8s.io/v1"`) {
			t.Errorf("API server of %s:\n%s", h, flags)
		}
	}
	for want, args := range map[string][]string{
		"77 77 77":       {"get", "nodes", "-o", "jsonpath={.items[*].status.capacity.pods}"},
		"mode: iptables": {"-n", "kube-system", "get", "configmap", "kube-proxy", "-o", "yaml"},
	} {
		if got := d.kubectl(args...); !strings.Contains(got, want) {
			t.Errorf("no %q in %s", want, got)
		}
	}
	if got := d.storedSecret("early"); !strings.Contains(got, "k8s:enc:secretbox:v1:key1:") {
		t.Errorf("etcd has %q", got)
	}
	t.Logf("rotate:\n%s", d.mustKubeinit("secrets", "rotate"))
	if got := d.storedSecret("early"); !strings.Contains(got, "k8s:enc:secretbox:v1:key2:") {
		t.Errorf("after the rotation etcd has %q", got)
	}
	if got := d.kubectl("get", "secret", "early", "-o", "jsonpath={.data.a}"); got != "dmlzaWJsZQ==" {
		t.Errorf("the Secret is %q", got)
	}
	d.complete()

	with("  encryptSecrets: true\n  workerLatency: default\n  apiServer: {service-node-port-range: nonsense}\n  kubelet: {}\n")
	if code, out := d.kubeinit("apply", "--yes"); code == 0 || !strings.Contains(out, "which were rolled back") {
		t.Errorf("an option that the API server refuses: exit code %d\n%s", code, out)
	}
	with("  encryptSecrets: true\n  workerLatency: default\n  apiServer: {}\n  kubelet: {}\n")
	d.mustKubeinit("apply", "--yes")
	d.complete()
	d.gone()
}

// storedSecret is what etcd has of a Secret.
func (d *desk) storedSecret(name string) string {
	d.t.Helper()
	return d.kubectl("-n", "kube-system", "exec", "etcd-master01", "--", "etcdctl", "--endpoints=https://127.0.0.1:2379", "--cacert=/etc/kubernetes/pki/etcd/ca.crt",
		"--cert=/etc/kubernetes/pki/etcd/healthcheck-client.crt", "--key=/etc/kubernetes/pki/etcd/healthcheck-client.key", "get", "--print-value-only", "/registry/secrets/default/"+name)
}
