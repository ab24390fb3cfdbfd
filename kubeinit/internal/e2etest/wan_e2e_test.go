//go:build e2ekube

package e2etest

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
	"github.com/planetmesh/planetmesh/kubeinit/internal/apiproxy"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/plan"
)

// newPlanes builds a cluster of three control planes and a worker in another
// site.
func newPlanes(t *testing.T) *desk {
	t.Helper()
	d := newWorld(t, kubelab.Options{Hosts: []string{"master01", "master02", "master03", "node01"}})
	text := forVersion(d.world.Assets().Version())
	for i := 2; i <= 3; i++ {
		text = fmt.Appendf(text, "  - {name: master%02d, site: site10, nodeIP: 192.168.10.10%d, roles: [control-plane]}\n", i, i)
	}
	d.writeInventory(text)
	d.mustKubeinit("apply", "--yes")
	d.complete()
	return d
}

func TestLeaderDNSAndServersOfAClusterOverAWAN(t *testing.T) {
	d := newPlanes(t)
	d.movesBack()
	want := "PreferClose"
	if !strings.HasPrefix(d.world.Assets().Version(), "v1.34.") {
		want = "PreferSameZone"
	}
	if got := d.kubectl("-n", "kube-system", "get", "service", "kube-dns", "-o", "jsonpath={.spec.trafficDistribution}"); got != want {
		t.Errorf("kube-dns has trafficDistribution %q, want %q", got, want)
	}
	d.mayAskFor()
	d.learns()
	d.complete()
	d.gone()
}

// movesBack moves the leadership of etcd, as an election would, and has apply
// move it back.
func (d *desk) movesBack() {
	d.t.Helper()
	text, err := d.world.Host("master01").Exec(d.t.Context(), "cat", kube.DecisionsFile)
	if err != nil {
		d.t.Fatal(err)
	}
	decided, err := plan.DecodeDecisions([]byte(text))
	if err != nil {
		d.t.Fatal(err)
	}
	leader, ids := d.leader()
	if leader != decided.Leader {
		d.t.Errorf("%s leads, want %s", leader, decided.Leader)
	}
	other := "master02"
	if other == leader {
		other = "master03"
	}
	d.etcdctl(leader, "move-leader", ids[other])
	if leader, _ := d.leader(); leader != other {
		d.t.Fatalf("%s leads, and %s was asked to", leader, other)
	}
	if out := d.mustKubeinit("plan"); !strings.Contains(out, "etcd leader: "+other+" -> "+decided.Leader) {
		d.t.Errorf("plan after an election:\n%s", out)
	}
	if out := d.mustKubeinit("apply", "--yes"); !strings.Contains(out, " 1 change") {
		d.t.Errorf("apply after an election:\n%s", out)
	}
	if leader, _ := d.leader(); leader != decided.Leader {
		d.t.Errorf("%s leads, want %s", leader, decided.Leader)
	}
	d.complete()
}

func (d *desk) etcdctl(member string, args ...string) string {
	d.t.Helper()
	return d.kubectl(append([]string{
		"-n", "kube-system", "exec", "etcd-" + member, "--", "etcdctl", "--cacert=/etc/kubernetes/pki/etcd/ca.crt",
		"--cert=/etc/kubernetes/pki/etcd/healthcheck-client.crt", "--key=/etc/kubernetes/pki/etcd/healthcheck-client.key",
	}, args...)...)
}

// leader asks etcd in another form than kubeinit does.
func (d *desk) leader() (name string, ids map[string]string) {
	d.t.Helper()
	ids = map[string]string{}
	for line := range strings.Lines(d.etcdctl("master01", "member", "list")) {
		f := strings.Split(strings.TrimSpace(line), ", ")
		ids[f[2]] = f[0]
	}
	for line := range strings.Lines(d.etcdctl("master01", "endpoint", "status", "--cluster", "-w", "fields")) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), " : ")
		switch strings.Trim(key, `"`) {
		case "MemberID":
			name = value
		case "Leader":
			if name == value { // this member is the one that it calls the leader
				for member, id := range ids {
					var n uint64
					if _, err := fmt.Sscanf(id, "%x", &n); err == nil && fmt.Sprint(n) == value {
						return member, ids
					}
				}
			}
		}
	}
	d.t.Fatalf("nobody leads %v", ids)
	return "", nil
}

// mayAskFor checks what learning rests on: nodes may get the Endpoints of the
// Service kubernetes, and not its EndpointSlices.
func (d *desk) mayAskFor() {
	d.t.Helper()
	for what, may := range map[string]bool{"endpoints": true, "endpointslices": false} {
		out, err := d.world.Host("node01").Exec(d.t.Context(), "kubectl", "--kubeconfig", "/etc/kubernetes/kubelet.conf", "-n", "default", "get", what, "kubernetes", "-o", "name")
		if (err == nil) != may || !may && !strings.Contains(err.Error(), "forbidden") {
			d.t.Errorf("a node gets %s: %q, %v", what, out, err)
		}
	}
}

// learns gives a node a configuration that knows one control plane only. The
// proxy gets to know the others within two minutes.
func (d *desk) learns() {
	d.t.Helper()
	node := d.world.Host("node01")
	text, err := node.Exec(d.t.Context(), "cat", apiproxy.ConfigFile)
	if err != nil {
		d.t.Fatal(err)
	}
	c, err := apiproxy.ParseConfig([]byte(text))
	if err != nil {
		d.t.Fatal(err)
	}
	c.Upstreams = c.Upstreams[:1]
	if err := node.WriteFile(d.t.Context(), apiproxy.ConfigFile, c.JSON(), 0o644); err != nil {
		d.t.Fatal(err)
	}
	began := time.Now()
	d.await(3*time.Minute, "node01 knows two further API servers that are ready", func() (string, bool) {
		s, err := d.proxyOf("node01")
		learned := 0 // they have no names
		for _, u := range s.Upstreams {
			if u.Name == "" && u.State == apiproxy.Ready {
				learned++
			}
		}
		return fmt.Sprintf("%+v, %v", s, err), learned == 2
	})
	d.t.Logf("two API servers are learned after %.0f s", time.Since(began).Seconds())
	out, err := node.Exec(d.t.Context(), "sh", "-c", "cat "+apiproxy.LearnedFile+"; systemctl show -p Result -p ExecMainStartTimestamp -p ExecMainStatus "+apiproxy.LearnService+"; systemctl --failed --no-legend")
	d.t.Logf("%s%v", out, err)
	// The one of the inventory is lost, and the node goes on with what it has learned.
	if err := d.world.Host("master01").PowerOff(d.t.Context()); err != nil {
		d.t.Fatal(err)
	}
	began = time.Now()
	d.await(time.Minute, "node01 reaches the API by a server that it has learned", func() (string, bool) {
		out, err := node.Exec(d.t.Context(), "kubectl", "--kubeconfig", "/etc/kubernetes/kubelet.conf", "--request-timeout", "5s", "get", "--raw", "/readyz")
		return fmt.Sprintf("%q, %v", out, err), err == nil
	})
	d.t.Logf("without the API server of its configuration node01 has one again after %.1f s", time.Since(began).Seconds())
	if err := d.world.Host("master01").PowerOn(d.t.Context()); err != nil {
		d.t.Fatal(err)
	}
	d.await(3*time.Minute, "master01 is back", func() (string, bool) {
		out, err := d.onPlane("master01", "wait", "--for=condition=Ready", "nodes", "--all", "--timeout=10s")
		return fmt.Sprintf("%q, %v", out, err), err == nil
	})
	d.mustKubeinit("apply", "--yes") // the configuration, and the leader
}

// proxyOf is what the proxy of a host says.
func (d *desk) proxyOf(name string) (s apiproxy.Status, err error) {
	d.t.Helper()
	out, err := d.world.Host(name).Exec(d.t.Context(), "sh", "-c", "/var/lib/kubeinit/bin/kubeinit-* agent apiproxy status "+apiproxy.StatusSocket)
	if err == nil {
		err = json.Unmarshal([]byte(out), &s)
	}
	return s, err
}

// await looks every second until something is so.
func (d *desk) await(limit time.Duration, what string, is func() (string, bool)) {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(d.t.Context(), limit)
	defer cancel()
	for {
		last, ok := is()
		if ok {
			return
		}
		select {
		case <-ctx.Done():
			d.t.Fatalf("%s: never; at last %s", what, last)
		case <-time.After(time.Second):
		}
	}
}
