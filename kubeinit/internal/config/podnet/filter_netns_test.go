//go:build integration

package podnet

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// probeFromLAN prints the destinations among its arguments that a neighbour of the node reaches. No program listens, so a
// connection that passes the filter is refused. The NAT rules stand for a NodePort and a ClusterIP, and 10.128.0.5 for a pod.
const probeFromLAN = `
ip address add 203.0.113.1/24 dev lan0
ip address add 2001:db8::1/64 dev lan0 nodad
ip address add 10.77.0.1 dev lo
ip address add 10.128.0.5 dev lo
nft -f $dir/podnet.nft
nft 'add table ip proxy; add chain ip proxy services { type nat hook prerouting priority -100; }
add rule ip proxy services ip daddr { 10.77.0.1, 10.96.0.1 } tcp dport 30080 dnat to 10.77.0.1:80'
unshare --net bash -ec 'nsenter -t $0 -n ip link set lan1 netns $$
ip link set lan1 up
ip address add 203.0.113.2/24 dev lan1
ip address add 2001:db8::2/64 dev lan1 nodad
ip route add default via 203.0.113.1
until ping -c 1 -W 1 2001:db8::1 >/dev/null 2>&1; do ((SECONDS < 120)); sleep 0.1; done # IPv6 starts only after the carrier is reported
for to; do (LC_ALL=C timeout 5 bash -c ": </dev/tcp/$to" 2>&1 | grep -q refused && echo "$to") & done
wait' $$ `

// TestNeighbourReachesOnlyWhatIsExposed tries every value of cluster.expose.
func TestNeighbourReachesOnlyWhatIsExposed(t *testing.T) {
	t.Parallel()
	ports := map[string]inventory.Listener{
		"22": "", "30022": "", "2379": "etcd", "2380": "etcd", "6443": "api", "10250": "kubelet", "10256": "nodePorts",
	}
	for subset := range 1 << len(inventory.Listeners()) {
		exposed := inventory.Exposure{}
		for i, l := range inventory.Listeners() {
			if subset&(1<<i) != 0 {
				exposed = append(exposed, l)
			}
		}
		t.Run(fmt.Sprint(subset), func(t *testing.T) {
			t.Parallel()
			targets := []string{"10.77.0.1/30080", "10.96.0.1/30080", "10.128.0.5/80"}
			var want []string
			for _, address := range []string{"203.0.113.1", "2001:db8::1", "10.77.0.1"} {
				for port, l := range ports {
					targets = append(targets, address+"/"+port)
					if address != "10.77.0.1" && (l == "" || exposed.Has(l)) {
						want = append(want, address+"/"+port)
					}
				}
			}
			n := network()
			n.Filter = filterWith(n, exposed)
			out := newNode(t, n, n.Nodes[0].Name)(probeFromLAN + strings.Join(targets, " ") + "\nnft list table inet " + Table)
			reached, listing, _ := strings.Cut(out, "table")
			got := strings.Fields(reached)
			slices.Sort(got)
			slices.Sort(want)
			if !slices.Equal(got, want) {
				t.Errorf("expose: %s: the neighbour reaches %q, want %q", exposed, got, want)
			}
			if open := Unfiltered(listing, true); !slices.Equal(open, exposed) {
				t.Errorf("expose: %s: the listing shows %s:\n%s", exposed, open, listing)
			}
		})
	}
}

func filterWith(n Network, exposed inventory.Exposure) Filter {
	return Filter{Address: netip.MustParseAddr("10.77.0.1"), Pods: n.Supernet, Services: n.Services, ControlPlane: true, Exposed: exposed}
}

func TestAPIAnswersOnlyAtItsPrivateAddresses(t *testing.T) {
	t.Parallel()
	n := network()
	n.Filter = filterWith(n, inventory.Exposure{inventory.ExposeAPI})
	private := n.Nodes[0].Address
	n.Filter.APIAddresses = []netip.Addr{private}
	want := private.String() + "/6443"
	if got := newNode(t, n, n.Nodes[0].Name)(probeFromLAN + want + " 203.0.113.1/6443 2001:db8::1/6443"); got != want+"\n" {
		t.Errorf("the neighbour reaches %q, want %q", got, want)
	}
}

func TestOnlyTheInterfaceOfMeshdCountsAsTheMesh(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]string{"lan0": "10.128.0.5/80\n", "pm0": ""} {
		n := network()
		n.Filter = filterWith(n, inventory.Exposure{})
		n.Filter.Interface = name
		if got := newNode(t, n, n.Nodes[0].Name)(probeFromLAN + "10.128.0.5/80"); got != want {
			t.Errorf("meshd has %s: a client on lan0 reaches %q, want %q", name, got, want)
		}
	}
}

func TestFilterSurvivesAFlush(t *testing.T) {
	t.Parallel()
	n := network()
	dir := t.TempDir()
	for _, f := range FilterFiles(filterWith(n, inventory.Exposure{}), true) {
		if err := os.WriteFile(filepath.Join(dir, filepath.Base(f.Path)), f.Data, f.Mode); err != nil {
			t.Fatal(err)
		}
	}
	hold := "setsid " + dir + "/filter hold >/dev/null 2>&1 &\ntrap \"kill -TERM -$!\" EXIT\n" +
		"timeout 20 " + dir + "/filter await\nnft flush ruleset\n"
	got := newNode(t, n, n.Nodes[0].Name)(hold + probeFromLAN + "203.0.113.1/22 203.0.113.1/10250 10.128.0.5/80")
	if got != "203.0.113.1/22\n" {
		t.Errorf("the neighbour reaches %q", got)
	}
}
