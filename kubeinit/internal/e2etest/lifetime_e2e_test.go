//go:build e2ekube

package e2etest

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// homeRouter puts master01 behind a NAT without a forwarded UDP port.
const homeRouter = `nft -f - <<END
table ip home {
	chain out { type nat hook postrouting priority srcnat; ip saddr 192.168.10.101 ip daddr 192.168.20.0/24 meta l4proto udp masquerade; }
	chain in { type filter hook forward priority 0; ip saddr 192.168.20.0/24 ip daddr 192.168.10.101 meta l4proto udp ct state new drop; }
}
END`

// exposedAPI is the only listener of Kubernetes that the inventory of init opens.
var exposedAPI = netip.MustParseAddrPort("192.168.10.101:6443")

// The inventory is that of kubeinit init. The control plane is at home, and the worker is a rented server with swap.
func TestNetworkStaysClosedThroughTheLifeOfACluster(t *testing.T) {
	c := newClusterOfInit(t, program(t, "kubeinit"))
	c.on("gw10", homeRouter)
	c.on("node01", showSwap)
	s := c.startScan(exposedAPI)
	s.enter("Installation")
	t.Log(c.mustKubeinit("apply", "--yes"))
	c.deployWeb(2)
	c.runStages(s, []scenario{
		{"Refusals", refusesPoliciesAndAnonymousClients},
		{"Flush", servesAfterAFlush},
		{"LongPause", returnsFromALongPause},
	})
}

// newClusterOfInit starts two fresh hosts, and lets a kubeinit write their inventory. The inventory gets only the version
// and the settings that the laboratory needs.
func newClusterOfInit(t *testing.T, kubeinit string) *cluster {
	t.Helper()
	w, err := kubelab.Start(t.Context(), kubelab.Options{Hosts: []string{"master01", "node01"}, Routed: true, Outside: true, Logf: t.Logf})
	if err != nil {
		t.Fatal(err)
	}
	c := clusterIn(t, w)
	c.onOperator(kubeinit, "init", "-f", "cluster.yaml", w.Host("master01").Addr().String(), w.Host("node01").Addr().String())
	version := w.Assets().Version()
	settings := fmt.Sprintf("  version: %q\n%s", version[1:strings.LastIndexByte(version, '.')], kubelab.Settings)
	c.writeInventory([]byte(regexp.MustCompile(`(?m)^  version: .*\n`).ReplaceAllLiteralString(c.operatorFile("cluster.yaml"), settings)))
	return c
}

// runStages runs all stages under a scan. Unlike the scenarios of runScenarios, a stage needs the stages before it.
func (c *cluster) runStages(s *exposureScan, stages []scenario) {
	parent := c.t
	for _, stage := range stages {
		s.enter(stage.name)
		parent.Run(stage.name, func(t *testing.T) {
			c.t = t
			c.addWebToScan(s) // a reboot gives pods new addresses
			stage.run(t, c)
		})
	}
	c.t = parent
	c.assertNothingExposed(s)
}

// addWebToScan adds the present addresses of pods and Services to a scan.
func (c *cluster) addWebToScan(s *exposureScan) {
	const addresses = "jsonpath={.items[*].status.podIP} {.items[*].spec.clusterIP}"
	for address := range strings.FieldsSeq(c.kubectl("get", "pods,services", "-o", addresses)) {
		s.add(netip.AddrPortFrom(netip.MustParseAddr(address), 8080))
	}
}

func refusesPoliciesAndAnonymousClients(t *testing.T, c *cluster) {
	const policy = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: all}, spec: {podSelector: {}}}`
	out := c.exec("master01", "printf -- '---\\n%s' '"+policy+"' | kubectl create -f - 2>&1; true")
	if !strings.Contains(out, "networkPolicy: true") {
		t.Errorf("a NetworkPolicy that nothing enforces: %s", out)
	}
	const clusterInfo = "/api/v1/namespaces/kube-public/configmaps/cluster-info"
	for path, want := range map[string]string{"/readyz": "200", "/version": "401", clusterInfo: "401"} {
		if got := c.on("node01", "curl -ks -o /dev/null -w '%{http_code}' https://"+exposedAPI.String()+path); got != want {
			t.Errorf("an anonymous client gets the status %s for %s, want %s", got, path, want)
		}
	}
}

func (c *cluster) awaitWeb() {
	c.t.Helper()
	c.awaitService(c.kubectl("get", "service", "web", "-o", "jsonpath={.spec.clusterIP}")+":8080", "master01", "node01")
}

func servesAfterAFlush(_ *testing.T, c *cluster) {
	for _, h := range c.world.Hosts() {
		c.on(h.Name(), "nft flush ruleset")
	}
	c.awaitWeb()
}

// Both hosts are off until the worker's client certificate has expired. The cluster returns without a run of kubeinit.
func returnsFromALongPause(_ *testing.T, c *cluster) {
	c.expireClientCertificate("node01")
	for _, h := range c.world.Hosts() {
		c.on(h.Name(), "sync")
		c.powerOff(h.Name())
	}
	for _, h := range c.world.Hosts() {
		c.powerOn(h.Name())
	}
	c.await(nodeDeadline, "the worker's kubelet is admitted", func() (string, bool) {
		_, err := c.kubectlOn("node01", "--kubeconfig", "/etc/kubernetes/kubelet.conf", "--request-timeout", "3s", "get", "node", "node01")
		return fmt.Sprint(err), err == nil
	})
	c.awaitWeb()
	c.await(nodeDeadline, "status finds no fault", func() (string, bool) {
		code, out := c.kubeinit("status")
		return out, code == 0
	})
}

// expireClientCertificate stops a kubelet, and moves the validity of its client certificate into the past.
func (c *cluster) expireClientCertificate(node string) {
	c.t.Helper()
	const file = "/var/lib/kubelet/pki/kubelet-client-current.pem"
	must := func(err error) {
		c.t.Helper()
		if err != nil {
			c.t.Fatal(err)
		}
	}
	readPair := func(host, files string) tls.Certificate {
		text := []byte(c.on(host, "cat "+files))
		pair, err := tls.X509KeyPair(text, text)
		must(err)
		return pair
	}
	c.on(node, "systemctl stop kubelet")
	ca, client := readPair("master01", "/etc/kubernetes/pki/ca.crt /etc/kubernetes/pki/ca.key"), readPair(node, file)
	client.Leaf.NotBefore, client.Leaf.NotAfter = time.Now().AddDate(-2, 0, 0), time.Now().AddDate(-1, 0, 0)
	expired, err := x509.CreateCertificate(rand.Reader, client.Leaf, ca.Leaf, client.Leaf.PublicKey, ca.PrivateKey)
	must(err)
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: expired})
	text = append(text, c.on(node, "sed -n '/BEGIN.*PRIVATE KEY/,/END.*PRIVATE KEY/p' "+file)...)
	must(c.world.Host(node).WriteFile(c.t.Context(), strings.TrimSpace(c.on(node, "readlink -f "+file)), text, 0o600))
}
