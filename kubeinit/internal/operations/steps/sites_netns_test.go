//go:build integration

package steps

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
)

// The LAN's router, which is also its resolver, is not the gateway. As docs/tutorial.md asks, it has routes to the
// other sites' LANs. $0 has node01's files. The last lines are two controls and the case.
const besideTheRouter = `mount -t tmpfs none /run; ip netns add router; ip netns add pod
ip link add eth0 type veth peer name eth0 netns router; ip link add pmpods0 type veth peer name eth0 netns pod
ip addr add 192.168.20.101/24 dev eth0; ip addr add 10.128.64.1/24 dev pmpods0; ip link set eth0 up; ip link set pmpods0 up
ip route add default via 192.168.20.254; sysctl -qw net.ipv4.ip_forward=1
printf '%s\n' 'link set lo up' 'link set eth0 up' 'addr add 192.168.20.254/24 dev eth0' 'addr add 198.51.100.1/32 dev lo' \
	'route add 192.168.10.0/24 via 192.168.20.1' 'route add 192.168.30.0/24 via 192.168.20.1' | ip -n router -batch -
printf '%s\n' 'link set eth0 up' 'addr add 10.128.64.2/24 dev eth0' 'route add default via 10.128.64.1' | ip -n pod -batch -
sh "$0/podnet" up
ping -qc1 -w9 192.168.20.254 >/dev/null; echo the node reaches its router
ip netns exec pod ping -qc1 -w9 198.51.100.1 >/dev/null; echo the pod reaches the internet
ip netns exec pod ping -qc1 -w9 192.168.20.254`

func TestPodReachesItsLANWhenTheGatewayIsNotTheRouter(t *testing.T) {
	in, dir := newInput(t, nil), t.TempDir()
	files, err := podnet.Files(podnet.NetworkOf(in.Inventory, in.Decisions), "node01")
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		if err := os.WriteFile(filepath.Join(dir, filepath.Base(f.Path)), f.Data, f.Mode); err != nil {
			t.Fatal(err)
		}
	}
	if out, err := exec.CommandContext(t.Context(), "unshare", "-mn", "sh", "-ec", besideTheRouter, dir).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
