// Package preflighttest has the fixtures that the tests of preflight and its subpackages share.
package preflighttest

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
)

// Inventory is the inventory of the reference deployment: a load balancer and three
// control planes in site s10, two workers each in s20 and s30, and a gateway in
// each site.
func Inventory() *inventory.Inventory {
	inv := &inventory.Inventory{Cluster: inventory.Cluster{
		Name: "planet", Version: "1.37", Endpoint: inventory.EndpointProxy, Source: inventory.SourcePreinstalled,
		PodSupernet: netip.MustParsePrefix("10.128.0.0/14"), ServiceSubnet: netip.MustParsePrefix("10.96.0.0/16"),
		Containerd: inventory.Containerd{Mode: inventory.ContainerdManaged}, KubeProxy: inventory.KubeProxy{Mode: inventory.KubeProxyNFTables},
		CNI: inventory.CNI{Mode: inventory.CNIRoutes},
	}}
	for i, n := range []int{10, 20, 30} {
		site := fmt.Sprintf("s%d", n)
		inv.Sites = append(inv.Sites, inventory.Site{
			Name: site, Prefixes: []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("192.168.%d.0/24", n))},
			Gateways: []string{fmt.Sprintf("gw%d", n)}, Mesh: inventory.MeshMeshd,
			PodBlock: netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 128, byte(64 * i), 0}), 18),
		})
	}
	// add adds a host. Site sN has the LAN 192.168.N.0/24, and last is the last byte of the host's address.
	add := func(name, site string, last byte, roles ...inventory.Role) {
		addr := netip.MustParseAddr(fmt.Sprintf("192.168.%s.%d", site[1:], last))
		inv.Hosts = append(inv.Hosts, inventory.Host{Name: name, Site: site, NodeIP: addr, Roles: roles})
	}
	for _, n := range []int{10, 20, 30} {
		add(fmt.Sprintf("gw%d", n), fmt.Sprintf("s%d", n), 1, inventory.Gateway)
	}
	add("lb", "s10", 253, inventory.LoadBalancer)
	for i := range 3 {
		add(fmt.Sprintf("master%02d", i+1), "s10", byte(101+i), inventory.ControlPlane)
	}
	for i := range 4 {
		add(fmt.Sprintf("node%02d", i+1), fmt.Sprintf("s%d", 20+10*(i/2)), byte(101+i%2), inventory.Worker)
	}
	return inv
}

// CleanFacts returns the output of facts.sh on a host without findings.
func CleanFacts(h *inventory.Host) string {
	return strings.NewReplacer("HOST", h.Name, "ADDR", h.NodeIP.String()).Replace(cleanFactsText)
}

const cleanFactsText = "facts\t1\n" + `hostname	HOST
kernel	6.12.0
arch	x86_64
os	PRETTY_NAME="Debian GNU/Linux 13 (trixie)"
os	VERSION_ID="13"
os	ID=debian
pid1	systemd
cgroup	cgroup2
cgroupv2	cpuset cpu io memory hugetlb pids
memory	MemTotal:        8100000 kB
memory	MemAvailable:    7000000 kB
cpus	4
disk	100000000 80000000
address	1: lo    inet 127.0.0.1/8 scope host lo\       valid_lft forever preferred_lft forever
address	2: eth0    inet ADDR/24 brd 10.0.0.255 scope global eth0\       valid_lft forever preferred_lft forever
address	2: eth0    inet6 fe80::1/64 scope link \       valid_lft forever preferred_lft forever
link	1: lo: <LOOPBACK,UP,LOWER_UP> mtu 65536 qdisc noqueue state UNKNOWN mode DEFAULT group default qlen 1000\    link/loopback 00:00:00:00:00:00 brd 00:00:00:00:00:00
link	2: eth0@if7: <BROADCAST,MULTICAST,UP,LOWER_UP> mtu 1500 qdisc noqueue state UP mode DEFAULT group default qlen 1000\    link/ether 02:00:HOST brd ff:ff:ff:ff:ff:ff
route	default via 198.51.100.1 dev eth0 proto static
route	198.51.100.0/24 dev eth0 proto kernel scope link src ADDR
forward	1
machineid	0000HOST
uuid	UUID-HOST
resolv	nameserver 198.51.100.53
listen	LISTEN 0      128          0.0.0.0:22        0.0.0.0:*    users:(("sshd",pid=600,fd=3))
nftrun	yes
version	containerd containerd github.com/containerd/containerd v2.1.4 75cb2b7193e4e490e9fbdc236c0e811ccaba3376
version	runc runc version 1.3.0
version	kubelet Kubernetes v1.37.2
version	kubeadm v1.37.2
version	kubectl Client Version: v1.37.2
version	conntrack conntrack v1.4.7 (conntrack-tools)
version	losetup losetup from util-linux 2.41
version	mount mount from util-linux 2.41 (libmount 2.41.0: selinux, smack, btrfs, verity, namespaces, idmapping, fd-based-mount, statx, assert, debug)
version	cp cp (uutils coreutils) 0.0.30
module	overlay present
module	br_netfilter loadable
module	nf_tables present
module	nf_conntrack present
module	nft_queue loadable
unit	containerd active enabled
unit	kubelet inactive enabled
unit	systemd-timesyncd active enabled
end	1
`

// Agent returns a fake probe agent, in the form that hosttest.Fake.OnLines takes: the outer function starts one agent
// process, and the inner function answers one request line. The fake reports that the pod network and the Services work.
// change, which may be nil, can alter each reply.
func Agent(change func(probe.Request, *probe.Reply)) func() func(line string) string {
	return func() func(string) string { return agentRun(change) }
}

// agentRun returns the function that answers the requests of one agent process. Each reply has all the results that a
// test needs, whatever the request was.
func agentRun(change func(probe.Request, *probe.Reply)) func(line string) string {
	var own netip.Addr // the agent's address, which echo results report as the source address that the peer saw
	return func(line string) string {
		var r probe.Request
		_ = json.Unmarshal([]byte(line), &r) // The line comes from probe.Group, and is always valid.
		if r.Setup != nil {
			own = r.Setup.Addr
		}
		reply := probe.Reply{
			Version: r.Version, ID: r.ID, Ready: &probe.Ready{ProbePort: 7443}, Services: &probe.ServicesResult{},
			Echo: &probe.EchoResult{Sent: 1, Answered: 1, SeenAs: own},
		}
		if change != nil {
			change(r, &reply)
		}
		text, _ := json.Marshal(reply) // a reply always marshals
		return string(text)
	}
}
