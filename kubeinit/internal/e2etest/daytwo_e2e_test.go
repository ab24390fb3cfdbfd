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

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
)

func TestClusterIsLookedAfterOnDayTwo(t *testing.T) {
	d := newWorld(t, kubelab.Options{Hosts: []string{"lb", "master01", "master02", "node01"}})
	d.writeInventory(append(forVersion(d.world.Assets().Version()),
		"  - {name: master02, site: site10, nodeIP: 192.168.10.102, roles: [control-plane]}\n"+
			"  - {name: lb, site: site10, nodeIP: 192.168.10.253, roles: [loadbalancer]}\n"...))
	d.mustKubeinit("apply", "--yes")

	d.mustKubeinit("kubeconfig", "--server", "192.168.10.253", "--ttl", "10m", "--out", "admin.kubeconfig")
	key := d.useAccess("gw20", d.operatorFile("admin.kubeconfig"))
	for _, h := range d.world.Hosts() {
		if out, err := h.Exec(t.Context(), "grep", "-rlF", key, "/etc", "/var/lib/kubeinit", "/run", "/tmp", "/root"); err == nil {
			t.Errorf("the administrator's key is on %s: %s", h.Name(), out)
		}
	}

	before := d.certificates()
	out := d.mustKubeinit("certs", "renew")
	t.Logf("certs renew:\n%s", out)
	for name, was := range before {
		if now := d.certificates()[name]; !now.After(was) {
			t.Errorf("%s: ends %v, as before", name, now)
		}
	}
	d.kubectl("wait", "--for=condition=Ready", "nodes", "--all", "--timeout=60s")

	d.decideAnew()

	out = d.mustKubeinit("etcd", "snapshot", "--out", "etcd.db")
	sum, _, _ := strings.Cut(out, " ")
	if text, err := d.world.Operator().Command(t.Context(), "sh", "-c", "stat -c %a etcd.db && sha256sum etcd.db").Output(); err != nil ||
		!strings.HasPrefix(string(text), "600\n") || len(sum) != 64 || !strings.Contains(string(text), sum) {
		t.Errorf("snapshot: printed %q, file %q, %v", out, text, err)
	}
	d.complete()
	d.gone()
}

// decideAnew changes what a cluster that runs was built with: names of the API, by apply
// and by renewal, and the timers of etcd on every member.
func (d *desk) decideAnew() {
	d.t.Helper()
	inventory := d.operatorFile("cluster.yaml")
	with := func(lines string) {
		d.writeInventory([]byte(strings.Replace(inventory, "cluster:\n", "cluster:\n"+lines, 1)))
	}
	const timers = "  etcd: {heartbeat: 300ms, election: 3s}\n"
	with("  externalNames: [first.example.org]\n" + timers)
	d.t.Logf("apply --redecide:\n%s", d.mustKubeinit("apply", "--yes", "--redecide"))
	for _, h := range []string{"master01", "master02"} {
		flags := d.on(h, "tr '\\0' '\\n' < /proc/$(pidof etcd)/cmdline")
		if !strings.Contains(flags, "--heartbeat-interval=300\n") || !strings.Contains(flags, "--election-timeout=3000\n") {
			d.t.Errorf("etcd of %s runs with\n%s", h, flags)
		}
	}
	with("  externalNames: [first.example.org, second.example.org]\n" + timers)
	d.t.Logf("certs renew:\n%s", d.mustKubeinit("certs", "renew"))
	for _, name := range []string{"first.example.org", "second.example.org"} {
		for _, address := range []string{"192.168.10.101", "192.168.10.102"} {
			d.on("master01", "kubectl --kubeconfig /etc/kubernetes/admin.conf --server https://"+address+":6443 --tls-server-name "+name+" get --raw /readyz")
		}
	}
	d.mustKubeinit("apply", "--yes") // notes the name for control planes to come
	if out := d.mustKubeinit("plan"); !strings.Contains(out, "othing") {
		d.t.Errorf("plan after all that:\n%s", out)
	}
}

// operatorFile is a file in the operator's home directory.
func (d *desk) operatorFile(name string) string {
	d.t.Helper()
	text, err := d.world.Operator().Command(d.t.Context(), "cat", name).Output()
	if err != nil {
		d.t.Fatal(err)
	}
	return string(text)
}

// useAccess takes a kubeconfig to a machine outside of the cluster, asks the API
// for the nodes with it, and returns a line of its private key.
func (d *desk) useAccess(from, kubeconfig string) string {
	d.t.Helper()
	part := func(name string) []byte {
		found := regexp.MustCompile(`(?m)^\s*` + name + `: "?([^"\s]+)"?$`).FindStringSubmatch(kubeconfig)
		if found == nil {
			d.t.Fatalf("no %s in the kubeconfig", name)
		}
		if name == "server" {
			return []byte(found[1])
		}
		text, err := base64.StdEncoding.DecodeString(found[1])
		if err != nil {
			d.t.Fatal(err)
		}
		return text
	}
	key := part("client-key-data")
	h := d.world.Host(from)
	for name, text := range map[string][]byte{"ca": part("certificate-authority-data"), "cert": part("client-certificate-data"), "key": key} {
		if err := h.WriteFile(d.t.Context(), "/root/access/"+name, text, 0o600); err != nil {
			d.t.Fatal(err)
		}
	}
	out, err := h.Exec(d.t.Context(), "curl", "-sSf", "--max-time", "10", "--cacert", "/root/access/ca", "--cert", "/root/access/cert", "--key", "/root/access/key",
		string(part("server"))+"/api/v1/nodes")
	if err != nil || !strings.Contains(out, `"name": "node01"`) {
		d.t.Errorf("the API for %s: %v\n%.300s", from, err, out)
	}
	block, _ := pem.Decode(part("client-certificate-data"))
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		d.t.Fatal(err)
	}
	if left := time.Until(cert.NotAfter); left > 11*time.Minute {
		d.t.Errorf("the access lasts %v more, want 10 minutes", left)
	}
	return strings.Split(string(key), "\n")[1]
}

// certificates are the ends of what control planes show and of what they show
// themselves with.
func (d *desk) certificates() map[string]time.Time {
	d.t.Helper()
	ends := map[string]time.Time{}
	for _, plane := range []string{"master01", "master02"} {
		// What is served says whether the parts were restarted.
		const served = "for p in 6443 2379; do echo | openssl s_client -connect 127.0.0.1:$p -cert /etc/kubernetes/pki/etcd/healthcheck-client.crt " +
			"-key /etc/kubernetes/pki/etcd/healthcheck-client.key 2>/dev/null | openssl x509 -noout -enddate | sed s/^/$p./; done; " +
			"openssl x509 -noout -enddate -in /etc/kubernetes/pki/front-proxy-client.crt | sed s/^/front./"
		out, err := d.world.Host(plane).Exec(d.t.Context(), "sh", "-c", served)
		if err != nil {
			d.t.Fatal(err)
		}
		for line := range strings.Lines(out) {
			name, text, _ := strings.Cut(strings.TrimSpace(line), ".notAfter=")
			at, err := time.Parse("Jan _2 15:04:05 2006 MST", text)
			if err != nil {
				d.t.Fatalf("%s: %q: %v", plane, line, err)
			}
			ends[plane+" "+name] = at
		}
	}
	if len(ends) != 6 {
		d.t.Fatalf("certificates: %v", ends)
	}
	return ends
}
