package proxy

import (
	"strings"
	"testing"

	socks "golang.org/x/net/proxy"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// SOCKS client, proxy, mesh, exposed port, server.
func TestProxyReachesTheMeshAndNothingElse(t *testing.T) {
	network := overlaytest.NewNetwork(overlaytest.Options{})
	open := func(i int, store core.Store, ticket string) *core.Mesh {
		host := network.Host(overlaytest.Underlay(i))
		g := must(meshnet.Start(t.Context(),
			meshnet.Config{Ticket: ticket, Overlay: core.Config{Store: store, ListenPacket: host.ListenPacket, LocalAddrs: host.Addrs}}))
		t.Cleanup(func() { _ = g.Close() })
		return (*core.Mesh)(g.Mesh())
	}
	first := new(core.MemStore)
	must(core.Init(first, core.InitRequest{Mesh: "test", Site: "office"}))
	office := open(0, first, "")
	laptop := open(1, new(core.MemStore), must(office.Ticket(core.TicketRequest{Site: "laptop"})).Text())
	echo := echoTCP(t)
	start(t, office, conf.Proxies{Expose: []conf.Expose{{Protocol: "tcp", Port: 7, To: echo}}})
	at, _ := startProxy(t, laptop)

	long := strings.Repeat("0123456789", 100_000)
	if got := exchange(t, at, "\x05\x01\x00\x05\x01\x00\x03\x06Office\x00\x07"+long); !strings.HasSuffix(got, long) {
		t.Errorf("got %d bytes back, want %d", len(got), len(long))
	}

	_, port, _ := strings.Cut(echo, ":")
	t.Run("the host's own port", func(t *testing.T) {
		for _, host := range []string{"127.0.0.1", "localhost", "0.0.0.0", "", "laptop"} {
			t.Run(host, func(t *testing.T) {
				t.Parallel() // each waits for an announcement
				if _, err := must(socks.SOCKS5("tcp", at, nil, nil)).Dial("tcp", host+":"+port); err == nil {
					t.Error("is reachable through the proxy")
				}
			})
		}
	})
}
