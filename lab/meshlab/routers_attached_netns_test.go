//go:build integration && routing

package meshlab_test

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// newHub starts a gateway on router 1, to which router 2 can attach.
func newHub(t *testing.T) *routers {
	w := newRouters(t, netlab.IPv4, map[int]placement{1: inPlace, 2: onRouter, 3: onRouter})
	w.founder = 1
	w.follow(1, "3.", "init")
	w.shell(1, "%s grants add gw-s1 192.168.2.0/24 --state %s", w.Program(), w.StateDir("gw1"))
	mustWrite(t, w.Lab, "gw1", "etc/meshd/meshd.yaml", `openvpn:
  - {name: r2, mode: static, listen: ":1112", tunnel: {local: 10.255.12.1, peer: 10.255.12.2}, key: ../openvpn/12.secret,
     cipher: AES-256-CBC, auth: SHA256, prefixes: [192.168.2.0/24]}
`)
	w.systemctl(1, "enable", "meshd")
	return w
}

func TestRoutersThatAreAttachedLeakNothingForALaterSite(t *testing.T) {
	t.Parallel()
	w := newHub(t)
	commands := mustRun(t, w.Lab, "gw1", w.Program(), "vyos", "r2", "--vyos-version", "1.4", "--show-key",
		"--config", "etc/meshd/meshd.yaml", "--gateway", w.uplink(1))
	w.must(meshlab.NewRouter(w.World().Host("gw2")).Commit(testwait.Context(t), commands))
	mustPrint(t, w.Lab, "h2", " 0% packet loss", "ping -c 1 -W 1 192.168.1.2")
	w.join(3)
	w.start(3)
	mustPrint(t, w.Lab, "h2", "100% packet loss", "ping -c 1 -W 1 192.168.3.2")
	packets, err := w.ResetCounter(t.Context(), "gw2", "ip site clear")
	if err != nil || packets > 0 {
		t.Errorf("%d packets have left in clear: %v", packets, err)
	}
}

// TestRoutersGetTheirOwnGateway moves the LAN of an attached router to its own gateway and back. No router has a blackhole route,
// so a moment in which the prefix is not part of the mesh shows as packets in clear.
func TestRoutersGetTheirOwnGateway(t *testing.T) {
	t.Parallel()
	m := migration{routers: newHub(t)}
	m.join(3)
	m.start(3)
	m.writeTunnel(2, 1, staticKeyOptions(2, 1))
	m.systemctl(2, "enable", "openvpn@vtun1")
	m.startFRR(2)
	follow := func(heading, text, input string) string {
		return m.typeSection(heading, text, routerNumbers, input)
	}
	follow("Move it back", "vtysh", "")
	for _, n := range routerNumbers { // These rules name the tunnels of a triangle.
		m.shell(n, "nft flush chain ip site forward; nft flush chain ip site translate")
	}
	m.plain = m.awaitCount(12)
	for _, n := range routerNumbers { // Until the tunnel was up, the test's own packets had only the default route.
		_, err := m.ResetCounter(t.Context(), routerName(n), "ip site clear")
		m.must(err)
	}
	m.planned("join", func() {
		m.follow(2, "1.", "nft")
		follow("Prepare the gateway", "join", follow("Prepare the gateway", "ticket", ""))
		follow("Prepare the gateway", "systemctl", "")
		mustPrint(t, m.Lab, "gw2", "2 of 2 other gateways up", m.Program()+" health")
	})
	for range 2 {
		m.planned("move", func() { follow("Move the prefix", "", "") })
		m.planned("move back", func() { follow("Move it back", "", "") })
	}
}
