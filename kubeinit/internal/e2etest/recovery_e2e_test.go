//go:build e2ekube

package e2etest

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/apiproxy"
)

func TestRecoveryWithThreeControlPlanes(t *testing.T) {
	c := newTutorialCluster(t, "master01", "master02", "master03", "node01")
	c.runScenarios([]scenario{
		{"DNSPrefersTheSameZone", dnsPrefersTheSameZone},
		{"NodeReadsOnlyEndpoints", nodeReadsOnlyEndpoints},
		{"EtcdLeaderIsMovedBack", etcdLeaderIsMovedBack},
		{"ProxyDiscoversAPIServers", proxyDiscoversAPIServers},
		{"SnapshotRestoresLostQuorum", snapshotRestoresLostQuorum},
		{"ResetForgetsAFailedRenewal", resetForgetsAFailedRenewal},
	})
}

func resetForgetsAFailedRenewal(_ *testing.T, c *cluster) {
	c.ensureInstalled()
	c.on("node01", `d=/run/systemd/system/kubeinit-certs.service.d && mkdir $d &&
		printf '[Service]\nExecStart=\nExecStart=/bin/false\n' >$d/a.conf && systemctl daemon-reload &&
		! systemctl restart kubeinit-certs && rm -r $d && systemctl daemon-reload && systemctl is-failed kubeinit-certs`)
	c.ensureClean()
}

func dnsPrefersTheSameZone(t *testing.T, c *cluster) {
	c.ensureInstalled()
	want := "PreferClose"
	if !strings.HasPrefix(c.world.Assets().Version(), "v1.34.") {
		want = "PreferSameZone"
	}
	if got := c.kubectl("-n", "kube-system", "get", "service", "kube-dns", "-o", "jsonpath={.spec.trafficDistribution}"); got != want {
		t.Errorf("kube-dns has trafficDistribution %q, want %q", got, want)
	}
}

// The proxy's discovery depends on this: a node may read the Endpoints of the kubernetes Service, but not its
// EndpointSlices.
func nodeReadsOnlyEndpoints(t *testing.T, c *cluster) {
	c.ensureInstalled()
	for what, may := range map[string]bool{"endpoints": true, "endpointslices": false} {
		out, err := c.world.Host("node01").Exec(t.Context(), "kubectl", "--kubeconfig", "/etc/kubernetes/kubelet.conf", "-n", "default", "get", what, "kubernetes", "-o", "name")
		if (err == nil) != may || !may && !strings.Contains(err.Error(), "forbidden") {
			t.Errorf("a node gets %s: %q, %v", what, out, err)
		}
	}
}

// Another etcd member becomes the leader, as after an election.
func etcdLeaderIsMovedBack(t *testing.T, c *cluster) {
	c.ensureInstalled()
	text, err := c.world.Host("master01").Exec(t.Context(), "cat", kube.DecisionsFile)
	if err != nil {
		t.Fatal(err)
	}
	decided, err := plan.DecodeDecisions([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	leader, ids := c.etcdLeader()
	if leader != decided.Leader {
		t.Errorf("%s leads, want %s", leader, decided.Leader)
	}
	other := "master02"
	if other == leader {
		other = "master03"
	}
	c.etcdctl(leader, "move-leader", ids[other])
	if leader, _ := c.etcdLeader(); leader != other {
		t.Fatalf("%s leads, and %s should", leader, other)
	}
	if out := c.mustKubeinit("plan"); !strings.Contains(out, "etcd leader: "+other+" -> "+decided.Leader) {
		t.Errorf("plan after an election:\n%s", out)
	}
	if out := c.mustKubeinit("apply", "--yes"); !strings.Contains(out, " 1 change") {
		t.Errorf("apply after an election:\n%s", out)
	}
	if leader, _ := c.etcdLeader(); leader != decided.Leader {
		t.Errorf("%s leads, want %s", leader, decided.Leader)
	}
	c.assertConverged()
}

// etcdLeader finds the leader with another output format of etcdctl than kubeinit uses.
func (c *cluster) etcdLeader() (name string, ids map[string]string) {
	c.t.Helper()
	ids = map[string]string{}
	for line := range strings.Lines(c.etcdctl("master01", "member", "list")) {
		f := strings.Split(strings.TrimSpace(line), ", ")
		ids[f[2]] = f[0]
	}
	for line := range strings.Lines(c.etcdctl("master01", "endpoint", "status", "--cluster", "-w", "fields")) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), " : ")
		switch strings.Trim(key, `"`) {
		case "MemberID":
			name = value
		case "Leader":
			if name == value { // the member reports itself as the leader
				for member, id := range ids {
					var n uint64
					if _, err := fmt.Sscanf(id, "%x", &n); err == nil && fmt.Sprint(n) == value {
						return member, ids
					}
				}
			}
		}
	}
	c.t.Fatalf("no leader among %v", ids)
	return "", nil
}

// The API proxy of a node is configured with only one of the three control planes.
func proxyDiscoversAPIServers(t *testing.T, c *cluster) {
	c.ensureInstalled()
	node := c.world.Host("node01")
	text, err := node.Exec(t.Context(), "cat", apiproxy.ConfigFile)
	if err != nil {
		t.Fatal(err)
	}
	config, err := apiproxy.ParseConfig([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	config.Upstreams = config.Upstreams[:1]
	if err := node.WriteFile(t.Context(), apiproxy.ConfigFile, config.JSON(), 0o644); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	c.await(nodeDeadline, "node01 knows two further API servers that are ready", func() (string, bool) {
		s, err := c.proxyStatus("node01")
		learned := 0 // discovered servers have no name
		for _, u := range s.Upstreams {
			if u.Name == "" && u.State == apiproxy.Ready {
				learned++
			}
		}
		return fmt.Sprintf("%+v, %v", s, err), learned == 2
	})
	t.Logf("two API servers are learned after %.0f s", time.Since(began).Seconds())
	out, err := node.Exec(t.Context(), "sh", "-c", "cat "+apiproxy.LearnedFile+"; systemctl show -p Result -p ExecMainStartTimestamp -p ExecMainStatus "+apiproxy.LearnService+"; systemctl --failed --no-legend")
	t.Logf("%s%v", out, err)
	// The only configured API server fails, and the node uses the discovered servers.
	c.powerOff("master01")
	began = time.Now()
	c.await(testwait.Deadline, "node01 reaches the API by a server that it has learned", func() (string, bool) {
		out, err := node.Exec(t.Context(), "kubectl", "--kubeconfig", "/etc/kubernetes/kubelet.conf", "--request-timeout", "5s", "get", "--raw", "/readyz")
		return fmt.Sprintf("%q, %v", out, err), err == nil
	})
	t.Logf("without the API server of its configuration node01 has one again after %.1f s", time.Since(began).Seconds())
	c.powerOn("master01")
	c.await(nodeDeadline, "master01 is back", func() (string, bool) {
		out, err := c.kubectlOn("master01", "wait", "--for=condition=Ready", "nodes", "--all", "--timeout=10s")
		return fmt.Sprintf("%q, %v", out, err), err == nil
	})
	c.mustKubeinit("apply", "--yes") // restores the configuration and the etcd leader
	c.assertConverged()
}

// proxyStatus returns the status of a host's API proxy.
func (c *cluster) proxyStatus(name string) (s apiproxy.Status, err error) {
	c.t.Helper()
	out, err := c.world.Host(name).Exec(c.t.Context(), "sh", "-c", "/var/lib/kubeinit/bin/kubeinit-* agent apiproxy status "+apiproxy.StatusSocket)
	if err == nil {
		err = json.Unmarshal([]byte(out), &s)
	}
	return s, err
}
