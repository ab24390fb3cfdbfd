//go:build integration && linux

package portmap

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
)

func TestMain(m *testing.M) {
	if err := netlab.Elevate(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// TestMiniupnpdForwards speaks every method with the distribution's miniupnpd. Sockets are those of a host of the
// laboratory: nothing is asked from the machine's own network namespace.
func TestMiniupnpdForwards(t *testing.T) {
	testwait.Timed(t)
	t.Parallel()
	w := netlabtest.Start(t, netlabtest.HomeTopology())
	daemon := netlabtest.StartPortForwarding(t, w.Host("home"), "enable_natpmp=yes", "system_uptime=yes")
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("miniupnpd:\n%s", daemon.Log())
		}
	})
	inside, err := w.Host("gw").ListenPacket(t.Context(), "udp4", "192.168.1.2:17946")
	if err != nil {
		t.Fatal(err)
	}
	defer inside.Close()
	start := func(n int, method Method) *Mapper {
		m := New(Config{Port: 17946, Nonce: [12]byte{1, 2, 3}, Network: w.Host("gw"), Route: func() Route { return atHome }})
		m.methods = m.methods[n : n+1]
		search(t, m)
		if s := m.State(); s.Method != method || s.External.Port() != 17946 {
			t.Fatalf("%s: got %+v", method, s)
		}
		return m
	}
	for n, method := range []Method{PCP, NATPMP, UPnP} {
		if got := throughRouter(t, w, inside, start(n, method).State()); got != string(method) {
			t.Errorf("%s: the packet from outside says %q", method, got)
		}
		m := start(n, method) // after kill -9: the router knows the port as taken
		if err := daemon.Kill(); err != nil {
			t.Fatal(err)
		}
		for _, chain := range []string{"miniupnpd", "prerouting_miniupnpd"} {
			run(t, w, "nft", "flush", "chain", "inet", "filter", chain)
		}
		outer := fmt.Sprintf("25.0.0.%d", 7+n) // as providers do at night
		run(t, w, "ip", "address", "flush", "dev", "wan")
		run(t, w, "ip", "address", "add", outer+"/24", "dev", "wan")
		daemon = netlabtest.StartPortForwarding(t, w.Host("home"), "enable_natpmp=yes", "system_uptime=yes")
		search(t, m)
		if s := m.State(); s.External.Addr().String() != outer {
			t.Errorf("%s: after a restart of the router: %+v, want %s", method, s, outer)
		}
		if got := throughRouter(t, w, inside, m.State()); got != string(method) {
			t.Errorf("%s: after a restart of the router, the packet from outside says %q", method, got)
		}
		m.releaseMapping(t.Context())
		testwait.True(t, "the release by "+string(method), func() bool { return !strings.Contains(run(t, w, "nft", "list", "ruleset"), "17946") })
	}

	run(t, w, "ip", "address", "add", "192.168.1.254/24", "dev", "lan") // as VRRP does
	floating := Route{Gateway: netip.MustParseAddr("192.168.1.254"), Local: self}
	m := New(Config{Port: 17946, Network: w.Host("gw"), Route: func() Route { return floating }})
	m.methods = m.methods[2:]
	search(t, m)
	if s := m.State(); !s.External.IsValid() || throughRouter(t, w, inside, s) != string(UPnP) {
		t.Errorf("through a floating address: %+v", s)
	}
}

// search takes the steps of Run, without its pauses, until the router has answered before the request timed out.
func search(t *testing.T, m *Mapper) {
	t.Helper()
	searches := 0
	testwait.Until(t, func() error {
		searches++
		m.due = time.Time{}
		if m.step(t.Context()); m.State().Why != "" {
			return fmt.Errorf("%+v", m.State())
		}
		return nil
	})
	testwait.Budget(t, "searches for a mapping", searches, 1)
}

// run runs a command on the router.
func run(t *testing.T, w *netlab.World, command string, args ...string) string {
	t.Helper()
	out, err := w.Host("home").Run(t.Context(), command, args...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// throughRouter sends a packet from the internet to where others reach the port, and returns what arrives inside.
func throughRouter(t *testing.T, w *netlab.World, inside net.PacketConn, s State) string {
	t.Helper()
	conn, err := w.Host("far").Dial(t.Context(), "udp4", s.External.String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte(s.Method)); err != nil {
		t.Fatal(err)
	}
	if err := inside.SetReadDeadline(time.Now().Add(testwait.Deadline)); err != nil {
		t.Fatal(err)
	}
	b := make([]byte, 100)
	n, _, err := inside.ReadFrom(b)
	if err != nil {
		t.Fatal(err)
	}
	return string(b[:n])
}
