//go:build e2ekube

package e2etest

import (
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"regexp"
	"strings"
	"testing"
	"time"
)

// The cluster has two control planes, a worker and a load balancer.
func TestOperations(t *testing.T) {
	c := newTutorialCluster(t, "master01", "master02", "node01", "lb")
	c.runScenarios([]scenario{
		{"FailedWorkerIsRolledBack", failedWorkerIsRolledBack},
		{"ControlPlaneJoinIsRetried", controlPlaneJoinIsRetried},
		{"PodsRunOnThisVersion", podsRunOnThisVersion},
		{"KubeconfigWorksOutsideTheCluster", kubeconfigWorksOutsideTheCluster},
		{"CertificatesAreRenewed", certificatesAreRenewed},
		{"RedecideChangesNamesAndTimers", redecideChangesNamesAndTimers},
		{"CancellingImportIsRefusedInAdvance", cancellingImportIsRefusedInAdvance},
		{"SnapshotMatchesItsChecksum", snapshotMatchesItsChecksum},
		{"DeploymentJoinsAMesh", deploymentJoinsAMesh},
	})
}

func kubeconfigWorksOutsideTheCluster(t *testing.T, c *cluster) {
	c.ensureInstalled()
	c.mustKubeinit("kubeconfig", "--server", "10.77.10.253", "--ttl", "10m", "--out", "admin.kubeconfig")
	c.on("gw10", "ip route add 10.77.10.253 via 192.168.10.253") // the router is not a member of the mesh
	key := c.useKubeconfig("gw10", c.operatorFile("admin.kubeconfig"))
	c.on("gw10", "ip route delete 10.77.10.253")
	for _, h := range c.world.Hosts() {
		if out, err := h.Exec(t.Context(), "grep", "-rlF", key, "/etc", "/var/lib/kubeinit", "/run", "/tmp", "/root"); err == nil {
			t.Errorf("the administrator's key is on %s: %s", h.Name(), out)
		}
	}
}

// useKubeconfig lists the nodes from a host outside the cluster, and returns a line of the kubeconfig's private key.
func (c *cluster) useKubeconfig(from, kubeconfig string) string {
	c.t.Helper()
	part := func(name string) []byte {
		found := regexp.MustCompile(`(?m)^\s*` + name + `: "?([^"\s]+)"?$`).FindStringSubmatch(kubeconfig)
		if found == nil {
			c.t.Fatalf("no %s in the kubeconfig", name)
		}
		if name == "server" {
			return []byte(found[1])
		}
		text, err := base64.StdEncoding.DecodeString(found[1])
		if err != nil {
			c.t.Fatal(err)
		}
		return text
	}
	key := part("client-key-data")
	h := c.world.Host(from)
	for name, text := range map[string][]byte{"ca": part("certificate-authority-data"), "cert": part("client-certificate-data"), "key": key} {
		if err := h.WriteFile(c.t.Context(), "/root/access/"+name, text, 0o600); err != nil {
			c.t.Fatal(err)
		}
	}
	out, err := h.Exec(c.t.Context(), "curl", "-sSf", "--max-time", "10", "--cacert", "/root/access/ca", "--cert", "/root/access/cert", "--key", "/root/access/key",
		string(part("server"))+"/api/v1/nodes")
	if err != nil || !strings.Contains(out, `"name": "node01"`) {
		c.t.Errorf("the API for %s: %v\n%.300s", from, err, out)
	}
	block, _ := pem.Decode(part("client-certificate-data"))
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		c.t.Fatal(err)
	}
	if left := time.Until(cert.NotAfter); left > 11*time.Minute {
		c.t.Errorf("the access lasts %v more, want 10 minutes", left)
	}
	return strings.Split(string(key), "\n")[1]
}

func certificatesAreRenewed(t *testing.T, c *cluster) {
	c.ensureInstalled()
	before := c.certificateExpiry()
	t.Logf("certs renew:\n%s", c.mustKubeinit("certs", "renew"))
	after := c.certificateExpiry()
	for name, was := range before {
		if !after[name].After(was) {
			t.Errorf("%s expires at %v, as before", name, after[name])
		}
	}
	c.awaitNodesReady()
}

// certificateExpiry returns when the serving and client certificates of the control planes expire.
func (c *cluster) certificateExpiry() map[string]time.Time {
	c.t.Helper()
	ends := map[string]time.Time{}
	for _, plane := range []string{"master01", "master02"} {
		// The served certificates show whether the components were restarted.
		const served = "for p in 6443 2379; do echo | openssl s_client -connect 127.0.0.1:$p -cert /etc/kubernetes/pki/etcd/healthcheck-client.crt " +
			"-key /etc/kubernetes/pki/etcd/healthcheck-client.key 2>/dev/null | openssl x509 -noout -enddate | sed s/^/$p./; done; " +
			"openssl x509 -noout -enddate -in /etc/kubernetes/pki/front-proxy-client.crt | sed s/^/front./"
		out, err := c.world.Host(plane).Exec(c.t.Context(), "sh", "-c", served)
		if err != nil {
			c.t.Fatal(err)
		}
		for line := range strings.Lines(out) {
			name, text, _ := strings.Cut(strings.TrimSpace(line), ".notAfter=")
			at, err := time.Parse("Jan _2 15:04:05 2006 MST", text)
			if err != nil {
				c.t.Fatalf("%s: %q: %v", plane, line, err)
			}
			ends[plane+" "+name] = at
		}
	}
	if len(ends) != 6 {
		c.t.Fatalf("certificates: %v", ends)
	}
	return ends
}

// A running cluster gets other etcd timers, and new API server names through both apply and certs renew.
func redecideChangesNamesAndTimers(t *testing.T, c *cluster) {
	c.ensureInstalled()
	inventory := c.operatorFile("cluster.yaml")
	with := func(lines string) {
		c.writeInventory([]byte(strings.Replace(inventory, "cluster:\n", "cluster:\n"+lines, 1)))
	}
	const timers = "  etcd: {heartbeat: 300ms, election: 3s}\n"
	with("  externalNames: [first.example.org]\n" + timers)
	t.Logf("apply --redecide:\n%s", c.mustKubeinit("apply", "--yes", "--redecide"))
	for _, h := range []string{"master01", "master02"} {
		flags := c.on(h, "tr '\\0' '\\n' < /proc/$(pidof etcd)/cmdline")
		if !strings.Contains(flags, "--heartbeat-interval=300\n") || !strings.Contains(flags, "--election-timeout=3000\n") {
			t.Errorf("etcd of %s runs with\n%s", h, flags)
		}
	}
	with("  externalNames: [first.example.org, second.example.org]\n" + timers)
	t.Logf("certs renew:\n%s", c.mustKubeinit("certs", "renew"))
	for _, name := range []string{"first.example.org", "second.example.org"} {
		for _, address := range []string{"10.77.10.101", "10.77.10.102"} {
			c.on("master01", "kubectl --kubeconfig /etc/kubernetes/admin.conf --server https://"+address+":6443 --tls-server-name "+name+" get --raw /readyz")
		}
	}
	c.mustKubeinit("apply", "--yes") // records the name for future control planes
	if out := c.mustKubeinit("plan"); !strings.Contains(out, "othing") {
		t.Errorf("plan after all that:\n%s", out)
	}
	c.assertConverged()
}

// The pattern is relative, and also matches config.toml, whose present content lacks the driver.
func cancellingImportIsRefusedInAdvance(t *testing.T, c *cluster) {
	c.ensureInstalled()
	c.on("node01", `cd /etc/containerd && cp config.toml /root/ &&
		sed -i -e '/^imports/d' -e '1i imports = ["*.toml"]' -e '/SystemdCgroup/d' config.toml`)
	if _, out := c.kubeinit("plan"); strings.Contains(out, "containerd loads lacks") || !strings.Contains(out, "config.toml") {
		t.Errorf("the plan without an imported file:\n%s", out)
	}
	c.on("node01", `printf 'version = 2\n[plugins."io.containerd.grpc.v1.cri".cni]\nconf_dir = "/etc/other"\n' >/etc/containerd/other.toml`)
	before := c.on("node01", "cat /etc/containerd/config.toml")
	const want = `loads lacks bin_dir = "/opt/cni/bin", conf_dir = "/etc/cni/net.d", SystemdCgroup = true for the runtime runc`
	for _, args := range [][]string{{"plan"}, {"apply", "--yes"}} {
		if code, out := c.kubeinit(args...); code != 1 || !strings.Contains(out, want) {
			t.Errorf("%s: exit %d\n%s", args[0], code, out)
		}
	}
	if after := c.on("node01", "cat /etc/containerd/config.toml"); after != before {
		t.Errorf("a refused apply has changed the file:\n%s", after)
	}
	c.on("node01", "rm /etc/containerd/other.toml && mv /root/config.toml /etc/containerd/")
}

func snapshotMatchesItsChecksum(t *testing.T, c *cluster) {
	c.ensureInstalled()
	out := c.mustKubeinit("etcd", "snapshot", "--out", "etcd.db")
	sum, _, _ := strings.Cut(out, " ")
	if text, err := c.world.Operator().Command(t.Context(), "sh", "-c", "stat -c %a etcd.db && sha256sum etcd.db").Output(); err != nil ||
		!strings.HasPrefix(string(text), "600\n") || len(sum) != 64 || !strings.Contains(string(text), sum) {
		t.Errorf("snapshot: printed %q, file %q, %v", out, text, err)
	}
}
