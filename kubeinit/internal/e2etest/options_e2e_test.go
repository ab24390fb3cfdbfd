//go:build e2ekube

package e2etest

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// httpProxy refuses every connection, as a campus proxy refuses private addresses.
const httpProxy = "http://127.0.0.1:3128"

// SSH sessions on the nodes have an HTTP proxy. The options take as long as all of TestOperations, so they are a part
// of their own.
func TestOptions(t *testing.T) {
	c := newCluster(t, kubelab.Options{Hosts: []string{"master01", "master02", "node01"}})
	for _, h := range []string{"master01", "master02", "node01"} {
		c.on(h, "printf '%s_proxy="+httpProxy+"\\n' http https >> /etc/environment")
	}
	c.before = c.snapshots()
	text := strings.Replace(c.inventoryWith(master02), "cluster:\n", "cluster:\n"+plainSecrets, 1)
	c.writeInventory([]byte(strings.Replace(text, "gateways: [gw10]", `gateways: [gw10], httpProxy: "`+httpProxy+`"`, 1)))
	c.runScenarios([]scenario{
		{"ContainerdUsesTheHTTPProxy", containerdUsesTheHTTPProxy},
		{"OptionsTakeEffect", optionsTakeEffect},
	})
}

const plainSecrets = "  encryptSecrets: false\n"

func containerdUsesTheHTTPProxy(t *testing.T, c *cluster) {
	c.ensureInstalled()
	operator := c.world.Operator() // ssh takes its home directory from the user database, not from $HOME
	c.onOperator("ssh", "-i", operator.KeyFile(), "-oUserKnownHostsFile="+operator.KnownHostsFile(), "root@192.168.10.101", "printenv", "https_proxy")
	if env := c.on("master01", `tr '\0' '\n' < /proc/$(pidof containerd)/environ`); !strings.Contains(env, "https_proxy="+httpProxy) {
		t.Errorf("containerd has no proxy:\n%s", env)
	}
}

// A running cluster gets an audit log, kubelet limits and encrypted Secrets. An invalid option is rolled back.
func optionsTakeEffect(t *testing.T, c *cluster) {
	c.ensureInstalled()
	plain := c.operatorFile("cluster.yaml")
	c.kubectl("create", "secret", "generic", "early", "--from-literal=a=visible")
	if got := c.storedSecret("early"); !strings.Contains(got, "visible") {
		t.Fatalf("etcd has %q", got)
	}

	policy := "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]\n"
	c.writeOperatorFile("audit.yaml", []byte(policy))
	with := func(lines string) {
		text := strings.Replace(plain, plainSecrets, lines, 1)
		c.writeInventory([]byte(strings.Replace(text, "kubeProxy: {", "kubeProxy: {mode: iptables, ", 1)))
	}
	with("  encryptSecrets: true\n  workerLatency: medium\n  apiServer: {audit-policy-file: audit.yaml, event-ttl: 2h}\n  kubelet: {maxPods: 77}\n")
	t.Logf("apply:\n%s", c.mustKubeinit("apply", "--yes"))
	for _, h := range []string{"master01", "master02"} {
		flags := c.on(h, "tr '\\0' '\\n' < /proc/$(pidof kube-apiserver)/cmdline; tail -n 1 /var/log/kubernetes/audit/audit.log")
		if !strings.Contains(flags, "--event-ttl=2h\n") || !strings.Contains(flags, `"apiVersion":"audit.k8s.io/v1"`) {
			t.Errorf("API server of %s:\n%s", h, flags)
		}
	}
	for want, args := range map[string][]string{
		"77 77 77":       {"get", "nodes", "-o", "jsonpath={.items[*].status.capacity.pods}"},
		"mode: iptables": {"-n", "kube-system", "get", "configmap", "kube-proxy", "-o", "yaml"},
	} {
		if got := c.kubectl(args...); !strings.Contains(got, want) {
			t.Errorf("no %q in %s", want, got)
		}
	}
	if got := c.storedSecret("early"); !strings.Contains(got, "k8s:enc:secretbox:v1:key1:") {
		t.Errorf("etcd has %q", got)
	}
	t.Logf("rotate:\n%s", c.mustKubeinit("secrets", "rotate"))
	if got := c.storedSecret("early"); !strings.Contains(got, "k8s:enc:secretbox:v1:key2:") {
		t.Errorf("after the rotation etcd has %q", got)
	}
	if got := c.kubectl("get", "secret", "early", "-o", "jsonpath={.data.a}"); got != "dmlzaWJsZQ==" {
		t.Errorf("the Secret is %q", got)
	}
	c.assertConverged()

	with("  encryptSecrets: true\n  workerLatency: default\n  apiServer: {service-node-port-range: nonsense}\n  kubelet: {}\n")
	if code, out := c.kubeinit("apply", "--yes"); code == 0 || !strings.Contains(out, "which were rolled back") {
		t.Errorf("an option that the API server refuses: exit code %d\n%s", code, out)
	}
	with("  encryptSecrets: true\n  workerLatency: default\n  apiServer: {}\n  kubelet: {}\n")
	c.mustKubeinit("apply", "--yes")
	c.assertConverged()
}

// storedSecret returns a Secret as etcd stores it.
func (c *cluster) storedSecret(name string) string {
	c.t.Helper()
	return c.etcdctl("master01", "get", "--print-value-only", "/registry/secrets/default/"+name)
}
