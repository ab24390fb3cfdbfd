//go:build integration && linux

package fw

import (
	"io"
	"maps"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// mustDial opens a connection from a local address, and returns both ends.
func mustDial(t *testing.T, from, to *peer, local, remote string) (client, server net.Conn) {
	t.Helper()
	var listener net.Listener
	if err := to.do(func() (err error) { listener, err = net.Listen("tcp", remote); return err }); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = listener.Close() }()
	dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.MustParseAddrPort(local)), Timeout: testwait.Deadline}
	if err := from.do(func() (err error) { client, err = dialer.Dial("tcp", remote); return err }); err != nil {
		t.Fatal(err)
	}
	server, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = client.Close(), server.Close() })
	return client, server
}

// mustDialUDP opens a connected UDP socket on a host.
func mustDialUDP(t *testing.T, host *peer, local, remote string) (c net.Conn) {
	t.Helper()
	dialer := net.Dialer{LocalAddr: net.UDPAddrFromAddrPort(netip.MustParseAddrPort(local))}
	if err := host.do(func() (err error) {
		c, err = dialer.Dial("udp", remote)
		return err
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// passes reports whether a byte arrives in time.
func passes(from, to net.Conn, within time.Duration) bool {
	_, _ = from.Write([]byte{1})
	_ = to.SetReadDeadline(time.Now().Add(within))
	_, err := io.ReadFull(to, make([]byte, 1))
	return err == nil
}

func TestFirstDenyRuleKeepsOutboundConnections(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	f := mustOpen(t, "pm0")
	mustApply(t, f, Desired{})
	client4, server4 := mustDial(t, lan, far, "192.168.10.2:700", "192.168.20.2:50000")
	client6, server6 := mustDial(t, lan, far, "[fd10::2]:40000", "[fd20::2]:7000")
	mustApply(t, f, Desired{Policy: mustFilter(t, "deny from any to any")})
	if !passes(server4, client4, testwait.Deadline) || !passes(server6, client6, testwait.Deadline) {
		t.Error("a client that only listens gets nothing")
	}
	if _, _, err := connect(t, far, lan, "192.168.10.2:40002"); err == nil {
		t.Error("an ephemeral port is reached")
	}
}

// A gateway that has not tracked the connections is like one after a crash of its host.
func TestConnectionWithoutAnEntryCountsAsInboundWhateverItsPorts(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	var denied [][2]net.Conn
	for _, ports := range [][2]string{{"40001", "7001"}, {"16000", "7002"}, {"800", "2049"}, {"80", "50000"}, {"40003", "50001"}} {
		client, server := mustDial(t, far, lan, "192.168.20.2:"+ports[0], "192.168.10.2:"+ports[1])
		denied = append(denied, [2]net.Conn{client, server})
	}
	allowedClient, allowedServer := mustDial(t, far, lan, "192.168.20.2:40004", "192.168.10.2:22")
	mustApply(t, mustOpen(t, "pm0"), Desired{Policy: mustFilter(t, "allow from any to any tcp 22\ndeny from any to any")})
	if !passes(allowedServer, allowedClient, testwait.Deadline) || !passes(allowedClient, allowedServer, testwait.Deadline) {
		t.Error("an allowed connection ends")
	}
	for _, c := range denied {
		if passes(c[1], c[0], 100*time.Millisecond) || passes(c[0], c[1], 100*time.Millisecond) {
			t.Errorf("the denied connection from %v goes on", c[0].LocalAddr())
		}
	}
}

// The servers send first, so the new entries of both connections seem to be outbound.
func TestFirstDenyRuleStopsConnectionsThatWerePickedUpBeforeIt(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	forwardedClient, forwardedServer := mustDial(t, far, lan, "192.168.20.2:800", "192.168.10.2:50000")
	localClient, localServer := mustDial(t, far, new(peer), "192.168.20.2:801", "192.168.10.1:50000")
	servers := map[net.Conn]net.Conn{forwardedClient: forwardedServer, localClient: localServer}
	f := mustOpen(t, "pm0")
	mustApply(t, f, Desired{})
	for client, server := range servers {
		if !passes(server, client, testwait.Deadline) || !passes(client, server, testwait.Deadline) {
			t.Fatalf("the connection to %v fails without an ACL", server.LocalAddr())
		}
	}
	mustApply(t, f, Desired{Policy: mustFilter(t, "deny from any to any")})
	for client, server := range servers {
		if passes(client, server, 100*time.Millisecond) {
			t.Errorf("the denied connection to %v continues", server.LocalAddr())
		}
	}
}

// answered sends TCP segments without SYN from the far host, and reports whether a reset or an ICMP error comes back.
func answered(t *testing.T, far *peer, to string, from uint16) bool {
	t.Helper()
	addr, families := netip.MustParseAddr(to), []string{"ip4:tcp", "ip4:icmp"}
	source := netip.MustParseAddr("192.168.20.2")
	if addr.Is6() {
		families, source = []string{"ip6:tcp", "ip6:ipv6-icmp"}, netip.MustParseAddr("fd20::2")
	}
	var sockets []net.PacketConn
	for _, network := range families {
		if err := far.do(func() error {
			c, err := net.ListenPacket(network, source.String())
			sockets = append(sockets, c)
			return err
		}); err != nil {
			t.Fatal(err)
		}
	}
	for _, flags := range []header.TCPFlags{header.TCPFlagAck, header.TCPFlagAck, header.TCPFlagAck | header.TCPFlagFin, header.TCPFlagAck | header.TCPFlagSyn} {
		segment := header.TCP(make([]byte, header.TCPMinimumSize))
		segment.Encode(&header.TCPFields{SrcPort: from, DstPort: 50000, SeqNum: 1, AckNum: 1, DataOffset: header.TCPMinimumSize, Flags: flags, WindowSize: 1000})
		pseudo := header.PseudoHeaderChecksum(header.TCPProtocolNumber, tcpip.AddrFromSlice(source.AsSlice()), tcpip.AddrFromSlice(addr.AsSlice()), header.TCPMinimumSize)
		segment.SetChecksum(^segment.CalculateChecksum(pseudo))
		if _, err := sockets[0].WriteTo(segment, &net.IPAddr{IP: addr.AsSlice()}); err != nil {
			t.Fatal(err)
		}
	}
	heard := false
	for i, c := range sockets {
		_ = c.SetDeadline(time.Now().Add(100 * time.Millisecond))
		for b := make([]byte, 1500); ; {
			if _, _, err := c.ReadFrom(b); err != nil {
				break
			}
			heard = heard || i == 0 || b[0] < 128 // not neighbour discovery
		}
		_ = c.Close()
	}
	return heard
}

func TestDeniedSiteCannotDetectHostsWithSegmentsWithoutSYN(t *testing.T) {
	if !isolated(t) {
		return
	}
	_, far := newWorld(t)
	sh(t, `ip route add unreachable 192.168.10.3; ip route add unreachable fd10::3
		echo 0 >/proc/sys/net/ipv4/icmp_ratelimit; echo 0 >/proc/sys/net/ipv6/icmp/ratelimit`)
	hosts := []string{"192.168.10.2", "fd10::2", "192.168.10.1", "192.168.10.3", "fd10::3"} // a host, the gateway, no host
	for _, to := range hosts {
		testwait.True(t, "an answer for "+to+" without an ACL", func() bool { return answered(t, far, to, 79) })
	}
	f, d := mustOpen(t, "pm0"), Desired{Policy: mustFilter(t, "deny from any to any")}
	for _, d.Policy.Unsynced = range []bool{false, true} {
		mustApply(t, f, d)
		for _, to := range hosts {
			for _, port := range []uint16{80, 40000} {
				if answered(t, far, to, port) {
					t.Errorf("a segment from port %d to %s is answered; after a failover: %v", port, to, d.Policy.Unsynced)
				}
			}
		}
	}
}

func TestOutboundConnectionsSurviveAFailoverWithoutTheirEntries(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	listener, feed := mustDial(t, lan, far, "192.168.10.2:40000", "192.168.20.2:7000")
	client, server := mustDial(t, lan, far, "[fd10::2]:40000", "[fd20::2]:7000")
	deniedClient, deniedServer := mustDial(t, far, lan, "192.168.20.2:40001", "192.168.10.2:22")
	d := Desired{Policy: mustFilter(t, "deny from any to any")}
	d.Policy.Unsynced = true
	mustApply(t, mustOpen(t, "pm0"), d)
	for _, c := range [][2]net.Conn{{feed, listener}, {listener, feed}, {client, server}, {server, client}} {
		if !passes(c[0], c[1], testwait.Deadline) {
			t.Errorf("nothing passes from %v", c[0].LocalAddr())
		}
	}
	if passes(deniedServer, deniedClient, 100*time.Millisecond) || passes(deniedClient, deniedServer, 100*time.Millisecond) {
		t.Error("a denied connection goes on")
	}
}

func TestDeniedConnectionStopsInBothDirectionsUntilItIsAdmitted(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	f, allowing := mustOpen(t, "pm0"), Desired{Policy: mustFilter(t, "deny from any to any udp")}
	mustApply(t, f, allowing)
	client, server := mustDial(t, far, lan, "192.168.20.2:80", "192.168.10.2:50000")
	mustApply(t, f, Desired{Policy: mustFilter(t, "deny from any to any tcp")})
	if passes(server, client, 100*time.Millisecond) || passes(client, server, 100*time.Millisecond) {
		t.Error("a denied connection goes on")
	}
	mustApply(t, f, allowing)
	if !passes(client, server, testwait.Deadline) || !passes(server, client, testwait.Deadline) {
		t.Error("it does not go on when it is allowed again")
	}
}

func TestOnlyEntriesWithoutSYNAreMidstream(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	client, server := mustDial(t, lan, far, "192.168.10.2:50001", "192.168.20.2:81")
	mustApply(t, mustOpen(t, "pm0"), Desired{Policy: mustFilter(t, "deny from any to any udp")})
	if !passes(server, client, testwait.Deadline) {
		t.Fatal("a reply does not pass")
	}
	mustDial(t, far, lan, "192.168.20.2:80", "192.168.10.2:50000")
	midstream := make(map[uint16]bool)
	err := hostnet.Conntrack{}.Flows(func(f hostnet.Flow) { midstream[f.From.Port()] = f.Midstream })
	if want := map[uint16]bool{80: false, 81: true}; err != nil || !maps.Equal(midstream, want) {
		t.Errorf("by source port: got %v, %v; want %v", midstream, err, want)
	}
}

func TestCopyReplacesAnEntryThatBeganInMidstream(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	deniedClient, deniedServer := mustDial(t, far, lan, "192.168.20.2:701", "192.168.10.2:2049")
	allowedClient, allowedServer := mustDial(t, lan, far, "192.168.10.2:702", "192.168.20.2:22")
	f := mustOpen(t, "pm0")
	mustApply(t, f, Desired{})
	if !passes(deniedServer, deniedClient, testwait.Deadline) || !passes(allowedClient, allowedServer, testwait.Deadline) {
		t.Fatal("the local host cannot send")
	}
	mustApply(t, f, Desired{Policy: mustFilter(t, "deny from any to any")})
	var copies []hostnet.Flow
	for _, c := range []net.Conn{deniedClient, allowedClient} {
		from, to := netip.MustParseAddrPort(c.LocalAddr().String()), netip.MustParseAddrPort(c.RemoteAddr().String())
		copies = append(copies, hostnet.Flow{From: from, To: to, TCP: true, Timeout: time.Hour})
	}
	if err := (hostnet.Conntrack{}).Add(copies); err != nil {
		t.Fatal(err)
	}
	listed := 0
	if err := (hostnet.Conntrack{}).Flows(func(hostnet.Flow) { listed++ }); err != nil || listed != len(copies) {
		t.Errorf("a rebooted gateway would get %d of %d copies back: %v", listed, len(copies), err)
	}
	if !passes(allowedServer, allowedClient, testwait.Deadline) || !passes(allowedClient, allowedServer, testwait.Deadline) {
		t.Error("an allowed connection ends")
	}
	if passes(deniedServer, deniedClient, 100*time.Millisecond) || passes(deniedClient, deniedServer, 100*time.Millisecond) {
		t.Error("a denied connection goes on")
	}
}

func TestConntrackEntryAdmitsRepliesButNoNewConnection(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	client, server := mustDial(t, lan, far, "[fd10::2]:700", "[fd20::2]:2049")
	near, remote := netip.MustParseAddrPort("192.168.10.2:5000"), netip.MustParseAddrPort("192.168.20.2:5004")
	listener := mustDialUDP(t, lan, near.String(), remote.String())
	feed := mustDialUDP(t, far, remote.String(), near.String())
	mustApply(t, mustOpen(t, "pm0"), Desired{Policy: mustFilter(t, "deny from any to any")})
	if passes(feed, listener, 200*time.Millisecond) {
		t.Error("UDP passes without an entry")
	}
	flows := []hostnet.Flow{
		{From: near, To: remote, Timeout: time.Minute},
		{From: netip.MustParseAddrPort("[fd10::2]:700"), To: netip.MustParseAddrPort("[fd20::2]:2049"), TCP: true, Timeout: time.Hour},
		{From: near, To: remote, TCP: true, Timeout: time.Hour},
	}
	var table hostnet.Conntrack
	established := func() (n int) {
		if err := table.Flows(func(f hostnet.Flow) {
			if !f.Unreplied {
				n++
			}
		}); err != nil {
			t.Fatal(err)
		}
		return n
	}
	for _, factor := range []time.Duration{1, 1, 3} { // new, present, to be extended
		for i := range flows {
			flows[i].Timeout *= factor
		}
		if err := table.Add(flows); err != nil {
			t.Fatal(err)
		}
	}
	if n := established(); n != 0 {
		t.Errorf("%d copies would be copied back", n)
	}
	if !passes(feed, listener, testwait.Deadline) || !passes(server, client, testwait.Deadline) {
		t.Error("replies do not pass")
	}
	if n := established(); n != 2 {
		t.Errorf("%d established flows, want 2", n)
	}
	dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(remote), Timeout: 200 * time.Millisecond}
	if err := far.do(func() error { _, err := dialer.Dial("tcp", near.String()); return err }); err == nil || !strings.Contains(err.Error(), "timeout") {
		t.Errorf("a SYN with the ports of an entry is not dropped: %v", err)
	}
}

// The gateway would take these drops for a fault of its host, and yield.
func TestTransitCountsNoLossOfADeniedConnection(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	client, server := mustDial(t, far, lan, "192.168.20.2:701", "192.168.10.2:2049")
	f := mustOpen(t, "pm0")
	mustApply(t, f, Desired{CountTransit: true, Policy: mustFilter(t, "deny from any to any")})
	from, to := netip.MustParseAddrPort(client.LocalAddr().String()), netip.MustParseAddrPort(client.RemoteAddr().String())
	if err := (hostnet.Conntrack{}).Add([]hostnet.Flow{{From: from, To: to, TCP: true, Timeout: time.Hour}}); err != nil {
		t.Fatal(err)
	}
	if passes(server, client, 100*time.Millisecond) || passes(client, server, 100*time.Millisecond) {
		t.Error("a denied connection goes on")
	}
	if got, _, err := f.Transit(); err != nil || got[0].In.Offered > 0 || got[0].Out.Passed < got[0].Out.Offered {
		t.Errorf("got %+v, %v; want no lost packets", got[0], err)
	}
	mustDial(t, lan, far, "192.168.10.2:702", "192.168.20.2:22")
	if got, _, err := f.Transit(); err != nil || min(got[0].Out.Offered, got[0].Out.Left, got[0].Out.Passed, got[0].In.Passed, got[0].Requests) == 0 {
		t.Errorf("got %+v, %v; want the packets of the allowed connection", got[0], err)
	}
}
