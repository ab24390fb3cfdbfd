//go:build integration && routing

package meshlab_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// newPushingServer starts a tunnel whose end on router 2 pulls the options of router 1. Router 1 is also the default router of
// router 2, and has the addresses 198.51.100.1 for the tunnel and 203.0.113.7 for the internet. It returns when the routes are there.
func newPushingServer(t *testing.T, pushed ...string) *routers {
	w := newRouters(t, netlab.IPv4, map[int]placement{1: onRouter, 2: inPlace})
	w.shell(1, "ip address add 198.51.100.1 dev lo; ip address add 203.0.113.7 dev lo")
	w.shell(2, "ip route replace default via %s", w.uplink(1))
	w.shell(2, "nft add rule ip site leave oifname eth0 ip daddr 203.0.113.7 counter name clear")
	const timers = "ping 1\nping-restart 5\n"
	server := tlsOptions(1, "tls-server") + timers + "local 198.51.100.1\nroute 192.168.2.0 255.255.255.0\n"
	for _, option := range append(pushed, "route 192.168.1.0 255.255.255.0") {
		server += fmt.Sprintf("push %q\n", option)
	}
	w.writeTunnel(1, 2, server)
	w.writeTunnel(2, 1, tlsOptions(2, "client")+timers+"ifconfig-ipv6 fd99::2/64 fd99::1\n")
	w.shell(2, "sed -i 's/^remote .*/remote 198.51.100.1/' etc/openvpn/vtun1.conf")
	w.systemctl(1, "enable", "openvpn@vtun2")
	w.systemctl(2, "enable", "openvpn@vtun1")
	mustPrint(t, w.Lab, "h2", " 0% packet loss", "ping -c 1 -W 1 192.168.1.2")
	return w
}

// replaceClient starts meshd in place of OpenVPN on router 2, and returns the routes that the router has in between.
func (w *routers) replaceClient() (routesBetween string) {
	w.enrol(2)
	w.shell(2, "%s openvpn --import etc/openvpn/vtun1.conf -o etc/meshd/meshd.yaml", w.Program())
	w.systemctl(2, "disable", "openvpn@vtun1")
	routesBetween = mustRun(w.t, w.Lab, "gw2", "ip", "route")
	w.systemctl(2, "enable", "meshd")
	return routesBetween
}

// interfacesTo returns the interface through which router 2 reaches the peer, its uplink's network and the internet.
func (w *routers) interfacesTo() map[string]string {
	interfaces := make(map[string]string)
	for _, addr := range []string{"198.51.100.1", w.uplink(1), w.uplink(3), "9.9.9.9", "203.0.113.7", "172.16.99.1", "2001:db8::7"} {
		route, _ := w.World().Host("gw2").Run(w.t.Context(), "ip", "route", "get", addr) // fails without a route
		_, route, _ = strings.Cut(route, " dev ")
		interfaces[addr], _, _ = strings.Cut(route, " ")
	}
	return interfaces
}

func TestRoutersApplyPushedRoutingAsOpenVPNDoes(t *testing.T) {
	t.Parallel()
	var many []string
	for i := range 100 {
		many = append(many, fmt.Sprintf("route 172.16.%d.0 255.255.255.0", i))
	}
	for name, row := range map[string]struct {
		pushed   []string
		tunneled string // shows that OpenVPN has applied the options
	}{
		"def1":             {[]string{"redirect-gateway def1 bypass-dhcp"}, "203.0.113.7"},
		"no flag":          {[]string{"redirect-gateway"}, "9.9.9.9"},
		"block-local":      {[]string{"redirect-gateway def1 ipv6 block-local"}, "2001:db8::7"},
		"private":          {[]string{"redirect-private", "route 198.51.100.0 255.255.255.0", "route 9.0.0.0 255.0.0.0"}, "9.9.9.9"},
		"several messages": {many, "172.16.99.1"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newPushingServer(t, row.pushed...)
			mustPrint(t, w.Lab, "gw2", "dev vtun1", "ip route get "+row.tunneled)
			plain := w.interfacesTo()
			before := w.replaceClient()
			testwait.Until(t, func() error { return compareFlows(plain, w.interfacesTo()) })
			mustPrint(t, w.Lab, "h2", " 0% packet loss", "ping -c 1 -W 1 192.168.1.2")
			w.follow(2, "Stop meshd", "g1$")
			if diff := cmp.Diff(before, mustRun(t, w.Lab, "gw2", "ip", "route")); diff != "" {
				t.Errorf("routes (-before +after meshd):\n%s", diff)
			}
		})
	}
}

// TestRoutersWithAPushedDefaultRouteLeakNothing runs a gateway at each site, so that the tunnel also carries a prefix of the mesh.
func TestRoutersWithAPushedDefaultRouteLeakNothing(t *testing.T) {
	t.Parallel()
	w := newPushingServer(t, "redirect-gateway def1")
	w.join(1)
	w.start(1)
	before := w.replaceClient()
	check := func(when string) {
		mustPrint(t, w.Lab, "gw2", "dev vtun1", "ip route get 203.0.113.7")
		mustPrint(t, w.Lab, "h2", " 0% packet loss", "ping -c 1 -W 1 203.0.113.7")
		mustPrint(t, w.Lab, "h2", " 0% packet loss", "ping -c 1 -W 1 192.168.1.2")
		if packets, err := w.ResetCounter(t.Context(), "gw2", "ip site clear"); err != nil || packets > 0 {
			t.Errorf("%s: %d packets have left in clear: %v", when, packets, err)
		}
	}
	mustPrint(t, w.Lab, "gw2", "1 of 1 other gateways up", w.Program()+" health")
	mustPrint(t, w.Lab, "gw2", "dev vtun1", "ip route get 203.0.113.7")
	_, err := w.ResetCounter(t.Context(), "gw2", "ip site clear") // the pings that waited for OpenVPN
	w.must(err)
	check("after the start")

	w.systemctl(1, "disable", "openvpn@vtun2")
	mustPrint(t, w.Lab, "h2", "100% packet loss", "ping -c 1 -W 1 203.0.113.7")
	w.systemctl(1, "enable", "openvpn@vtun2")
	check("after a restart of the peer")

	w.shell(2, "ip link set eth0 down")
	if route := w.interfacesTo()["198.51.100.1"]; route != "" {
		t.Errorf("without the uplink, the packets of the tunnel take %s", route)
	}
	w.shell(2, "ip link set eth0 up; ip route add default via %s", w.uplink(1))
	check("after a failure of the uplink")

	w.must(w.Process("gw2").Kill())
	w.follow(2, "Stop meshd", "cleanup")
	if diff := cmp.Diff(before, mustRun(t, w.Lab, "gw2", "ip", "route")); diff != "" {
		t.Errorf("routes (-before +after a crash and the cleanup):\n%s", diff)
	}
}

// Without persist-tun, OpenVPN closes the interface of a client whose peer is gone, and so the backup routes take over.
func TestRoutersDropTheRoutesOfADeadClientEnd(t *testing.T) {
	t.Parallel()
	w := newPushingServer(t, "route 172.16.1.0 255.255.255.0")
	w.systemctl(2, "disable", "openvpn@vtun1")
	w.shell(2, "sed -i '/^persist-tun/d; $a route 172.16.2.0 255.255.255.0' etc/openvpn/vtun1.conf")
	w.systemctl(2, "enable", "openvpn@vtun1")
	await := func(device string, addresses ...string) {
		t.Helper()
		for _, addr := range addresses {
			mustPrint(t, w.Lab, "gw2", "dev "+device, "ip route get "+addr)
		}
	}
	const pushed, inFile = "172.16.1.1", "172.16.2.1"
	await("vtun1", pushed, inFile)
	w.systemctl(1, "disable", "openvpn@vtun2")
	await("eth0", pushed, inFile)

	w.replaceClient()
	mustPrint(t, w.Lab, "gw2", "10.255.12.2", "ip address show vtun1")
	await("eth0", pushed, inFile)
	w.systemctl(1, "enable", "openvpn@vtun2")
	await("vtun1", pushed, inFile)
	w.systemctl(1, "disable", "openvpn@vtun2")
	await("eth0", pushed, inFile)

	w.shell(1, "sed -i /172.16.1.0/d etc/openvpn/vtun2.conf")
	w.systemctl(1, "enable", "openvpn@vtun2")
	mustPrint(t, w.Lab, "h2", " 0% packet loss", "ping -c 1 -W 1 192.168.1.2")
	await("vtun1", inFile, "fd99::1")
	await("eth0", pushed)
}

// With up-delay, the routes of the file wait for the peer, as those of a client do.
func TestRoutersDelayTheInterfaceAsOpenVPNDoes(t *testing.T) {
	t.Parallel()
	w := newPushingServer(t)
	w.systemctl(2, "disable", "openvpn@vtun1")
	w.shell(2, "sed -i '/^persist-tun/d; s/^client$/tls-client/; $a up-delay\\nroute 172.16.2.0 255.255.255.0' etc/openvpn/vtun1.conf")
	follow := func() {
		t.Helper()
		mustPrint(t, w.Lab, "gw2", "dev eth0", "ip route get 172.16.2.1")
		w.systemctl(1, "enable", "openvpn@vtun2")
		mustPrint(t, w.Lab, "gw2", "dev vtun1", "ip route get 172.16.2.1")
		w.systemctl(1, "disable", "openvpn@vtun2")
		mustPrint(t, w.Lab, "gw2", "dev eth0", "ip route get 172.16.2.1")
	}
	w.systemctl(1, "disable", "openvpn@vtun2")
	w.systemctl(2, "enable", "openvpn@vtun1")
	follow()
	w.replaceClient()
	mustPrint(t, w.Lab, "gw2", "10.255.12.2", "ip address show vtun1")
	follow()
}

func TestRoutersKeepTheirOwnRoutesAcrossAReload(t *testing.T) {
	t.Parallel()
	w := newPushingServer(t)
	w.shell(2, "echo route 172.16.2.0 255.255.255.0 >>etc/openvpn/vtun1.conf")
	w.replaceClient()
	const ofHost, removed, added = "172.16.1.1", "172.16.2.1", "172.16.3.1"
	mustPrint(t, w.Lab, "gw2", "dev vtun1", "ip route get "+removed)
	w.shell(2, "ip route add %s dev vtun1", ofHost)

	w.shell(2, "sed -i 's/172.16.2.0/172.16.3.0/; $a tun-mtu 1400' etc/openvpn/vtun1.conf && %s reload", w.Program())
	mustPrint(t, w.Lab, "gw2", "dev vtun1", "ip route get "+added)
	mustPrint(t, w.Lab, "gw2", "dev eth0", "ip route get "+removed)
	mustPrint(t, w.Lab, "gw2", "mtu 1400", "ip link show vtun1")
	mustPrint(t, w.Lab, "h2", " 0% packet loss", "ping -c 1 -W 1 192.168.1.2")
	mustPrint(t, w.Lab, "gw2", "dev vtun1", "ip route get "+ofHost)
}
