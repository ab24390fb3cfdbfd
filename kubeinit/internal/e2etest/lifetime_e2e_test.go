//go:build e2ekube

package e2etest

import (
	"bytes"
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

// The inventory is that of kubeinit init, with OIDC and the pod range of earlier releases. The control plane is at home, and
// the worker is a rented server with swap.
func TestNetworkStaysClosedThroughTheLifeOfACluster(t *testing.T) {
	c := newClusterOfInit(t, program(t, "kubeinit"))
	c.onOperator("sed", "-i", "s|podSupernet: .*|podSupernet: 10.128.0.0/14|", "cluster.yaml")
	provider := c.configureOIDC()
	c.on("gw10", homeRouter)
	c.on("node01", showSwap)
	s := c.startScan(exposedAPI)
	s.enter("Installation")
	t.Log(c.mustKubeinit("apply", "--yes"))
	c.deployWeb(2)
	c.runStages(s, []scenario{
		{"Refusals", refusesPoliciesAndAnonymousClients},
		{"DNS", dnsIsOnBothNodes},
		{"OIDC", provider.admitsItsUsers},
		{"ServingCertificate", servingCertificateServesAndAdmits},
		{"OmittedPodRange", keepsAnOmittedPodRange},
		{"Flush", servesAfterAFlush},
		{"Reboot", servesAfterAReboot},
		{"LongPause", returnsFromALongPause},
		{"LostControlPlane", restoresALostControlPlane},
		{"Upgrade", upgradeLeavesNoCopies},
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

func dnsIsOnBothNodes(_ *testing.T, c *cluster) {
	c.await(nodeDeadline, "CoreDNS runs on both nodes", func() (string, bool) {
		nodes := c.kubectl("-n", "kube-system", "get", "pods", "-l", "k8s-app=kube-dns", "-o", "jsonpath={.items[*].spec.nodeName}")
		return nodes, nodes == "master01 node01" || nodes == "node01 master01"
	})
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

// A shutdown in order stops the filter's unit, which a power cut does not.
func servesAfterAReboot(t *testing.T, c *cluster) {
	for _, h := range c.world.Hosts() {
		if err := h.Reboot(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	c.awaitHealthy()
}

// awaitHealthy waits until the cluster has recovered from a boot.
func (c *cluster) awaitHealthy() {
	c.t.Helper()
	c.await(nodeDeadline, "the worker's kubelet is admitted", func() (string, bool) {
		_, err := c.kubectlOn("node01", "--kubeconfig", "/etc/kubernetes/kubelet.conf", "--request-timeout", "3s", "get", "node", "node01")
		return fmt.Sprint(err), err == nil
	})
	c.await(nodeDeadline, "status finds no fault", func() (string, bool) {
		code, out := c.kubeinit("status")
		return out, code == 0
	})
	c.awaitWeb()
}

// expireControlPlane replaces the certificates of a control plane by certificates that last a second.
const expireControlPlane = `kubectl -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}' |
	sed 's/^certificateValidityPeriod:.*/certificateValidityPeriod: 1s/' >/run/short.yaml
kubeadm certs renew all --config /run/short.yaml
if openssl x509 -checkend 2 -in /etc/kubernetes/pki/apiserver.crt; then exit 1; fi`

// Both hosts are off until all certificates of one year have expired. The cluster returns without a run of kubeinit.
func returnsFromALongPause(_ *testing.T, c *cluster) {
	c.on("master01", expireControlPlane)
	for _, h := range c.world.Hosts() {
		c.expireClientCertificate(h.Name())
		c.on(h.Name(), "sync")
	}
	for _, h := range c.world.Hosts() {
		c.powerOff(h.Name())
	}
	for _, h := range c.world.Hosts() {
		c.powerOn(h.Name())
	}
	c.awaitHealthy()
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

// relabelAPIServer gives the API server's image the tag of the first patch release.
const relabelAPIServer = `manifest=/etc/kubernetes/manifests/kube-apiserver.yaml
image=$(sed -n 's/^ *image: *//p' $manifest)
ctr -n k8s.io images tag "$image" "${image%.*}.0"
sed "s|$image|${image%.*}.0|" $manifest >/etc/kubernetes/relabelled
mv /etc/kubernetes/relabelled $manifest`

// The laboratory has one patch release of each version. After relabelAPIServer, kubeadm still upgrades the control plane.
func upgradeLeavesNoCopies(t *testing.T, c *cluster) {
	c.on("master01", relabelAPIServer)
	c.await(nodeDeadline, "the relabelled API server is ready", func() (string, bool) {
		const state = "jsonpath={.spec.containers[0].image} {.status.containerStatuses[0].ready}"
		out, err := c.kubectlOn("master01", "-n", "kube-system", "get", "pod", "kube-apiserver-master01", "-o", state)
		return fmt.Sprint(out, err), strings.HasSuffix(out, ".0 true")
	})
	c.runAndBackUp("upgrade")
	left := c.on("master01", "ls /etc/kubernetes/tmp /var/lib/kubeinit/etcd")
	hasEtcdCopy := strings.Contains(left, "kubeadm-backup-etcd-") || strings.Contains(left, ".db")
	if hasEtcdCopy || !strings.Contains(left, "kubeadm-backup-manifests-") {
		t.Errorf("want kubeadm's copy of the manifests, and no copy of etcd's data:\n%s", left)
	}
	refusesPoliciesAndAnonymousClients(t, c)
}

// The later stages run without the key too.
func keepsAnOmittedPodRange(t *testing.T, c *cluster) {
	c.onOperator("sed", "-i", "/podSupernet/d", "cluster.yaml")
	if rules := c.mustKubeinit("check", "--firewall", "nft"); !strings.Contains(rules, "10.128.0.0/14") {
		t.Errorf("the rules are for another pod range:\n%s", rules)
	}
}

// The backup is the one that apply has left. The mesh loses its only issuer, so the worker has to create a root CA
// before the new control plane can join.
func restoresALostControlPlane(t *testing.T, c *cluster) {
	c.createSecret()
	backup := c.runAndBackUp("apply")
	if err := c.world.Reinstall(t.Context(), "master01"); err != nil {
		t.Fatal(err)
	}
	c.runAndBackUp("restore", "--from", backup)
	c.assertSecret()
	onlyTheControlPlaneIssues(t, c)
	c.awaitWeb()
}

// runAndBackUp runs a command that must leave a backup on the workstation, and returns that file. status must name the file.
func (c *cluster) runAndBackUp(args ...string) string {
	c.t.Helper()
	out := c.mustKubeinit(append(args, "--yes")...)
	c.t.Log(out)
	_, rest, saved := strings.Cut(out, "saved a backup for kubeinit restore: ")
	file, _, _ := strings.Cut(rest, "\n")
	if _, status := c.kubeinit("status"); !saved || !strings.Contains(status, file) {
		c.t.Errorf("%s has saved the backup %q, and status prints\n%s", args[0], file, status)
	}
	return file
}

func (c *cluster) createSecret() {
	c.t.Helper()
	c.kubectl("create", "secret", "generic", "canary", "--from-literal", "word=canary")
}

// assertSecret checks that the API has the Secret of createSecret, and that etcd has it only in encrypted form.
func (c *cluster) assertSecret() {
	c.t.Helper()
	if got := c.kubectl("get", "secret", "canary", "-o", "go-template={{.data.word | base64decode}}"); got != "canary" {
		c.t.Errorf("the Secret has the word %q, want canary", got)
	}
	stored := c.etcdctl("master01", "get", "--print-value-only", "/registry/secrets/default/canary")
	if !strings.HasPrefix(stored, "k8s:enc:") {
		c.t.Errorf("etcd has the Secret as %.40q, want it encrypted", stored)
	}
}

func onlyTheControlPlaneIssues(t *testing.T, c *cluster) {
	if got, _, _ := strings.Cut(c.on("node01", "meshd issuer list"), ";"); got != "master01" { // a hint follows
		t.Errorf("the issuers are %s, want master01", got)
	}
	c.on("node01", "test ! -e /var/lib/meshd/authority.key; test ! -e /var/lib/meshd/issuer.key")
}

// The kubelet has started with a key of its own, and has then got another one.
func servingCertificateServesAndAdmits(t *testing.T, c *cluster) {
	const node = "node01"
	if out, err := c.kubectlOn(node, "--kubeconfig", "/etc/kubernetes/bootstrap-kubelet.conf", "get", "node", node); err != nil {
		t.Errorf("%v: %s", err, out)
	}
	stored, _ := pem.Decode([]byte(c.on(node, "cat /var/lib/kubelet/pki/kubelet.crt")))
	address := c.kubectl("get", "node", node, "-o", `jsonpath={.status.addresses[?(@.type=="InternalIP")].address}`)
	c.await(nodeDeadline, "the kubelet serves with its new certificate", func() (string, bool) {
		conn, err := c.world.Host(node).Net().Dial(c.t.Context(), "tcp", address+":10250")
		if err != nil {
			return err.Error(), false
		}
		// Before 1.36, only a client that sends a name gets a reloaded certificate. The certificate is compared below.
		client := tls.Client(conn, &tls.Config{ServerName: node, InsecureSkipVerify: true})
		defer client.Close()
		err = client.HandshakeContext(c.t.Context())
		return fmt.Sprint(err), err == nil && bytes.Equal(client.ConnectionState().PeerCertificates[0].Raw, stored.Bytes)
	})
}
