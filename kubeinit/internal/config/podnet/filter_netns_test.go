//go:build integration

package podnet

import (
	"fmt"
	"net/netip"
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
					if l == "" || exposed.Has(l) {
						want = append(want, address+"/"+port)
					}
				}
			}
			n := network()
			n.Filter = Filter{netip.MustParseAddr("10.77.0.1"), n.Supernet, n.Services, true, exposed}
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
