//go:build integration

package meshlab_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
)

// mustReflect has a host answer each TCP connection to port 80 with the client's address.
func mustReflect(t *testing.T, lab *meshlab.Lab, host string) {
	t.Helper()
	l, err := lab.World().Host(host).Listen(t.Context(), "tcp", "[::]:80")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			fmt.Fprint(c, c.RemoteAddr().(*net.TCPAddr).IP)
			c.Close()
		}
	}()
}

// sourceSeen returns the address that the server of mustReflect sees.
func sourceSeen(t *testing.T, lab *meshlab.Lab, from, to string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	c, err := lab.World().Host(from).Dial(ctx, "tcp", net.JoinHostPort(to, "80"))
	if err != nil {
		return "", err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	seen, err := io.ReadAll(c)
	return string(seen), err
}

func mustBeSeenAs(t *testing.T, lab *meshlab.Lab, from, to, want string) {
	t.Helper()
	testwait.Until(t, func() error {
		if seen, err := sourceSeen(t, lab, from, to); seen != want {
			return fmt.Errorf("%s sees %s as %q, want %s; error: %v", to, from, seen, want, err)
		}
		return nil
	})
}

// pc has no route to the mesh, and its LAN is mapped for IPv4:
//
//	nas .5 ─ 192.168.1.0/24, fd01::/64 ─ zurich ─ lima .1 ─ 192.168.2.0/24, fd02::/64 ─ pc .5
func TestSNATServesHostsWithoutARouteToTheMesh(t *testing.T) {
	t.Parallel()
	topology := lanTopology(
		lanSite{host: "nas", lan: "192.168.1", gateways: []string{"zurich"}}, lanSite{host: "pc", lan: "192.168.2", gateways: []string{"lima"}})
	topology.Host("pc").Gateways = []netip.Addr{}
	lab := newLab(t, topology)
	for host, script := range map[string]string{
		"zurich": "ip address add fd01::1/64 dev lan0 nodad", "nas": "ip address add fd01::5/64 dev eth0 nodad; ip route add ::/0 via fd01::1",
		"lima": "ip address add fd02::1/64 dev lan0 nodad", "pc": "ip address add fd02::5/64 dev eth0 nodad",
	} {
		mustRun(t, lab, host, "sh", "-ec", script)
	}
	mustReflect(t, lab, "pc")
	mustReflect(t, lab, "nas")
	const mapped = "map: {192.168.2.0/24: 10.200.2.0/24}\n"
	mustEnrol(t, lab, "zurich", "zurich", "192.168.1.0/24 fd01::/64", "")
	mustEnrol(t, lab, "lima", "lima", "10.200.2.0/24 fd02::/64", mapped+"snat: true\nacl: [deny from 192.168.1.1 to any]")
	mustBeSeenAs(t, lab, "nas", "10.200.2.5", "192.168.2.1")
	mustBeSeenAs(t, lab, "nas", "fd02::5", "fd02::1")
	if seen, _ := sourceSeen(t, lab, "zurich", "10.200.2.5"); seen != "" {
		t.Errorf("a source that the ACL denies has arrived as %s", seen)
	}

	mustRun(t, lab, "pc", "sh", "-ec", "ip route add default via 192.168.2.1; ip route add ::/0 via fd02::1")
	mustBeSeenAs(t, lab, "pc", "192.168.1.5", "10.200.2.5")
	mustWrite(t, lab, "lima", "meshd.yaml", mapped+"snat: ['fd02::/64', 10.9.0.0/16]")
	mustRun(t, lab, "lima", meshd, "reload")
	if seen, err := sourceSeen(t, lab, "nas", "10.200.2.5"); seen != "192.168.1.5" {
		t.Errorf("the first connection after the reload has the source %q: %v", seen, err)
	}
	mustBeSeenAs(t, lab, "nas", "fd02::5", "fd02::1")
	mustPrint(t, lab, "lima", "SNAT          fd02::/64: active", meshd+" status")
	mustPrint(t, lab, "lima", "snat has no effect for 10.9.0.0/16", meshd+" status")
}
