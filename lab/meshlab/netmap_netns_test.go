//go:build integration

package meshlab_test

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// Both sites have the same LAN, and lima has two gateways:
//
//	nas .5 ─ 192.168.1.0/24 ─ zurich ─ 203.0.113.0/24 ─ lima-a, lima-b ─ 192.168.1.0/24 ─ pc .5
//	          10.200.6.0/24                                               10.200.7.0/24
func TestSitesWithTheSameLANReachEachOther(t *testing.T) {
	t.Parallel()
	lab := newLab(t, lanTopology(
		lanSite{host: "nas", lan: "192.168.1", gateways: []string{"zurich"}},
		lanSite{host: "pc", lan: "192.168.1", gateways: []string{"lima-a", "lima-b"}},
	))
	world, ctx := lab.World(), within(t, testLimit)
	for host, n := range map[string]string{"zurich": "1", "lima-a": "1", "lima-b": "2"} {
		mustRun(t, lab, host, "ip", "address", "add", "fd01::"+n+"/64", "dev", "lan0", "nodad")
	}
	for _, host := range []string{"nas", "pc"} {
		mustRun(t, lab, host, "sh", "-ec", "ip address add fd01::5/64 dev eth0 nodad; ip -6 route add default via fd01::1")
	}
	mustEnrol(t, lab, "zurich", "zurich", "10.200.6.0/24 fd06::/64", "map: {192.168.1.0/24: 10.200.6.0/24, 'fd01::/64': 'fd06::/64'}\ndns: {hosts: {nas: 192.168.1.5}}")
	const lima = "map: {192.168.1.0/24: 10.200.7.0/24, 'fd01::/64': 'fd07::/64'}\n"
	mustEnrol(t, lab, "lima-a", "lima", "10.200.7.0/24 fd07::/64", lima)
	mustEnrol(t, lab, "lima-b", "lima", "10.200.7.0/24 fd07::/64", lima+"announce: [{prefix: 10.200.7.0/24, priority: 9}]")
	for _, ping := range [][2]string{{"pc", "10.200.6.5"}, {"nas", "10.200.7.5"}, {"pc", "fd06::5"}, {"zurich", "10.200.7.1"}, {"lima-b", "10.200.6.5"}} {
		mustPrint(t, lab, ping[0], " 0% packet loss", "ping -c1 -W1 "+ping[1])
	}
	mustPrint(t, lab, "lima-a", "192.168.1.0/24 as 10.200.7.0/24", meshd+" status")
	mustPrint(t, lab, "lima-a", "mapped from 192.168.1.0/24", meshd+" routes")
	mustPrint(t, lab, "zurich", "10.200.6.5 (192.168.1.5 here)", meshd+" names")
	mustPrint(t, lab, "lima-a", "10.200.6.5 answers", meshd+" doctor --to nas.zurich.acme.internal")
	if warnings := strings.Join(mustStatus(t, lab, "zurich").Warnings, "\n"); strings.Contains(warnings, "10.200.6") {
		t.Errorf("warnings about the mapped prefix:\n%s", warnings)
	}

	listener, err := world.Host("nas").Listen(ctx, "tcp", ":7")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	client, err := world.Host("pc").Dial(ctx, "tcp", "10.200.6.5:7")
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	server, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	if from := netip.MustParseAddrPort(server.RemoteAddr().String()).Addr().Unmap(); from.String() != "10.200.7.5" {
		t.Errorf("the connection comes from %v", from)
	}
	go func() { _, _ = io.Copy(server, server) }() // ends with server
	echo := func(when string) {
		t.Helper()
		_ = client.SetDeadline(time.Now().Add(testwait.Deadline))
		_, _ = client.Write(make([]byte, 20000)) // the read fails too
		if _, err := io.ReadFull(client, make([]byte, 20000)); err != nil {
			t.Fatalf("%s: %v", when, err)
		}
	}
	echo("at first")
	if err := lab.Kill("lima-a"); err != nil {
		t.Fatal(err)
	}
	mustRun(t, lab, "pc", "ip", "route", "replace", "default", "via", "192.168.1.2")
	echo("after the failover")

	// The ACL names addresses of the mesh, and the LAN's addresses are no way around it.
	mustRun(t, lab, "zurich", meshd, "policy", "set", "--yes", mustWrite(t, lab, "zurich", "acl", "deny from any to 10.200.6.5 icmp\n"))
	mustPrint(t, lab, "pc", "100% packet loss", "ping -c1 -W1 10.200.6.5")
	mustPrint(t, lab, "pc", " 0% packet loss", "ping -c1 -W1 10.200.6.1")
	mustPrint(t, lab, "zurich", "192.168.1.5 is 10.200.6.5 in the mesh\ndenied", meshd+" policy test 10.200.7.5 192.168.1.5 icmp")
	mustHaveInBothTables(t, lab, "zurich", "chain map-guard", `iifname != "pm0" accept`, "\tip daddr 192.168.1.0/24 counter")
}

// lima has two gateways and a mapped LAN, and its ACL admits only port 22.
func TestMappedConnectionsSurviveDrainAndFailoverUnderAnACL(t *testing.T) {
	t.Parallel()
	testwait.Timed(t)
	lab := newLab(t, lanTopology(
		lanSite{host: "nas", lan: "192.168.2", gateways: []string{"zurich"}},
		lanSite{host: "pc", lan: "192.168.1", gateways: []string{"lima-a", "lima-b"}},
	))
	world, ctx := lab.World(), within(t, testLimit)
	const lima = "map: {192.168.1.0/24: 10.200.7.0/24}\n"
	mustEnrol(t, lab, "zurich", "zurich", "192.168.2.0/24", "")
	mustEnrol(t, lab, "lima-a", "lima", "10.200.7.0/24", lima)
	mustEnrol(t, lab, "lima-b", "lima", "10.200.7.0/24", lima+"announce: [{prefix: 10.200.7.0/24, priority: 9}]")
	setACL := func(ports string) {
		mustRun(t, lab, "zurich", meshd, "policy", "set", "--yes",
			mustWrite(t, lab, "zurich", "acl", "allow from any to any icmp\nallow from any to site:lima tcp "+ports+"\ndeny from any to site:lima\n"))
	}
	setACL("22,50000")
	for _, host := range []string{"lima-a", "lima-b"} {
		mustPrint(t, lab, host, "50000", "nft list chain inet planetmesh-pm0 judged")
	}
	mustPrint(t, lab, "pc", " 0% packet loss", "ping -c1 -W1 192.168.2.5")

	must := func(c net.Conn, err error) net.Conn {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	// Each connection is its end at nas, and that at pc.
	connect := func(from, to, address, port string) (client, server net.Conn) {
		listener, err := world.Host(to).Listen(ctx, "tcp", ":"+port)
		if err != nil {
			t.Fatal(err)
		}
		defer listener.Close()
		return must(world.Host(from).Dial(ctx, "tcp", address+":"+port)), must(listener.Accept())
	}
	allowed := make(map[string][2]net.Conn)
	for _, port := range []string{"80", "50051"} {
		pc, nas := connect("pc", "nas", "192.168.2.5", port)
		allowed["outbound to port "+port] = [2]net.Conn{nas, pc}
	}
	nas, pc := connect("nas", "pc", "10.200.7.5", "22")
	allowed["inbound"] = [2]net.Conn{nas, pc}
	deniedNAS, deniedPC := connect("nas", "pc", "10.200.7.5", "50000")
	feed, err := world.Host("nas").ListenPacket(ctx, "udp", ":5004")
	if err != nil {
		t.Fatal(err)
	}
	defer feed.Close()
	listener := must(world.Host("pc").Dial(ctx, "udp", "192.168.2.5:5004"))
	_, _ = listener.Write([]byte{1}) // its only datagram
	_ = feed.SetDeadline(time.Now().Add(testwait.Deadline))
	_, subscriber, err := feed.ReadFrom(make([]byte, 1))
	if err != nil {
		t.Fatal(err)
	}
	_ = feed.SetDeadline(time.Time{})

	passes := func(from, to net.Conn, size int, limit time.Duration) error {
		go func() { _, _ = from.Write(make([]byte, size)) }() // ends with the connection; the read fails too
		_ = to.SetReadDeadline(time.Now().Add(limit))
		_, err := io.ReadFull(to, make([]byte, size))
		return err
	}
	check := func(when string, step byte) {
		t.Helper()
		testwait.Until(t, func() error {
			_, _ = feed.WriteTo([]byte{step}, subscriber)
			b := make([]byte, 1)
			_ = listener.SetDeadline(time.Now().Add(100 * time.Millisecond))
			for b[0] != step {
				if _, err := listener.Read(b); err != nil {
					return errors.New(when + ": the UDP feed has stopped")
				}
			}
			return nil
		})
		for name, c := range allowed {
			if err := passes(c[0], c[1], 1<<20, testwait.Deadline); err != nil { // more than the window that the other gateway knows
				t.Fatalf("%s: %s: %v", when, name, err)
			}
		}
		if _, _ = deniedPC.Write([]byte{1}); passes(deniedNAS, deniedPC, 1, 300*time.Millisecond) == nil {
			t.Fatalf("%s: a denied connection goes on", when)
		}
	}
	setACL("22") // returns when both gateways enforce the rules
	check("after a change of the ACL", 1)
	for _, port := range []string{"80", "5004", "50051"} {
		mustPrint(t, lab, "lima-b", "sport="+port, "conntrack -L")
	}
	mustRun(t, lab, "pc", "ip", "route", "replace", "default", "via", "192.168.1.2")
	mustRun(t, lab, "lima-a", meshd, "drain", "--wait", "0")
	check("after the drain", 2)
	mustRun(t, lab, "lima-a", meshd, "drain", "--undo")
	mustRun(t, lab, "pc", "ip", "route", "replace", "default", "via", "192.168.1.1")
	check("after the drain has ended", 3)
	if err := lab.Kill("lima-a"); err != nil {
		t.Fatal(err)
	}
	mustRun(t, lab, "pc", "ip", "route", "replace", "default", "via", "192.168.1.2")
	check("after the failover", 4)
}

// A ping that began before its route existed has a conntrack entry without NAT.
func TestMappedConnectionThatBeganTooEarlyIsTranslated(t *testing.T) {
	t.Parallel()
	topology := lanTopology(lanSite{host: "nas", lan: "192.168.1", gateways: []string{"zurich"}}, lanSite{host: "pc", lan: "192.168.2", gateways: []string{"lima"}})
	topology.Host("zurich").Gateways, topology.Host("zurich").Forward = []netip.Addr{netip.MustParseAddr("203.0.113.2")}, true
	lab := newLab(t, topology)
	mustEnrol(t, lab, "zurich", "zurich", "10.200.6.0/24", "map: {192.168.1.0/24: 10.200.6.0/24}\nportMapping: off")
	ping, err := lab.World().Host("nas").Start(t.Context(), "ping", "-O", "-i", "0.2", "192.168.2.5")
	if err == nil {
		err = ping.WaitLog(testwait.Context(t), "no answer yet")
	}
	if err != nil {
		t.Fatal(err)
	}
	mustEnrol(t, lab, "lima", "lima", "192.168.2.0/24", "")
	if err := ping.WaitLog(testwait.Context(t), "bytes from 192.168.2.5"); err != nil {
		t.Fatal(err)
	}
}
