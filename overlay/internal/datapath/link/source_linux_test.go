package link

import (
	"net/netip"
	"testing"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// at is a gateway on loopback as seen under another address of its host.
func (g *gateway) at(host string) netip.AddrPort {
	return netip.AddrPortFrom(netip.MustParseAddr(host), g.LocalPort())
}

// mustProbe has from ask to at an address until an answer counts.
func mustProbe(t *testing.T, from, to *gateway, at netip.AddrPort) {
	t.Helper()
	before := from.Counters().Replies
	if err := from.SendProbe(to.own.ID, via.Named(at), [16]byte{1}, ProbeSize); err != nil {
		t.Fatal(err)
	}
	testwait.True(t, "a reply", func() bool { return from.Counters().Replies > before })
}

// source is the address of ours that a path leaves from; not valid: the kernel's choice.
func (g *gateway) source(t *testing.T, peer *gateway) netip.Addr {
	t.Helper()
	e := g.peer(peer.own.ID).endpoint.path.Load()
	if e == nil {
		t.Fatal("no path")
	}
	return e.endpoint.(*udp.Endpoint).SrcIP()
}

// A gateway that is known by another address than that of its default route asks,
// and sends WireGuard, from there: a firewall before the peer lets in nothing else.
func TestPathLeavesFromTheAddressThatWasAsked(t *testing.T) {
	a, b := newGateway(t, nil, 1), newGateway(t, nil, 2)
	a.run(t)
	b.run(t)
	introduce(t, a, b)
	other := b.at("127.0.0.7")
	mustProbe(t, a, b, other)
	mustProbe(t, b, a, a.addr)
	if got := b.source(t, a); got != other.Addr() {
		t.Errorf("asked at %v, the path leaves from %v", other.Addr(), got)
	}
	a.sources.mu.Lock()
	_, known := a.sources.entries[other]
	a.sources.mu.Unlock()
	if !known {
		t.Errorf("nobody asked from %v", other)
	}
	// What the path was set to before says the same.
	b.SetPath(a.own.ID, via.Named(a.addr))
	if got := b.source(t, a); got != other.Addr() {
		t.Errorf("set again, the path leaves from %v", got)
	}
	// Where the kernel picks the same, it goes on choosing.
	if a.source(t, b).IsValid() {
		t.Error("the way of a leaves from a fixed address")
	}
}

// The address that a path leaves from may lead nowhere from one moment to the next.
// Probes then leave from others, and the path with the one that is answered.
func TestProbesTryOtherSources(t *testing.T) {
	a := newGateway(t, nil, 1)
	to := netip.MustParseAddrPort("127.0.0.1:9")
	fixed := func(own string) conn.Endpoint { return udp.NewEndpoint(to, netip.MustParseAddr(own)) }
	source := func(e conn.Endpoint) string { return e.SrcToString() }
	if got := source(a.sources.forProbe(a.sock, to)); got != "" {
		t.Errorf("nothing is known, asked from %s", got)
	}
	a.sources.noteProbe(a.sock, fixed("127.0.0.7"))
	for i, want := range []string{"127.0.0.7", "", "127.0.0.7", ""} {
		if got := source(a.sources.forProbe(a.sock, to)); got != want {
			t.Errorf("try %d from %q, want %q", i, got, want)
		}
	}
	a.sources.noteReply(a.sock, fixed("127.0.0.8"))
	for i, want := range []string{"127.0.0.8", "127.0.0.8", "127.0.0.7", "", "127.0.0.7"} {
		if got := source(a.sources.forProbe(a.sock, to)); got != want {
			t.Errorf("silent %d times, asked from %q, want %q", i, got, want)
		}
		if got := source(a.sources.forTraffic(a.sock, to)); got != "127.0.0.8" {
			t.Errorf("silent %d times, the path leaves from %q", i, got)
		}
	}
}

func TestUplinkFailoverResetsTheSourceOfThatPathOnly(t *testing.T) {
	a, b := newGateway(t, nil, 1), newGateway(t, nil, 2)
	a.run(t)
	b.run(t)
	introduce(t, a, b)
	backup := b.at("127.0.0.7")
	mustProbe(t, a, b, backup)
	mustProbe(t, b, a, a.addr)
	b.ResetSources(func(remote netip.Addr) bool { return remote != a.addr.Addr() })
	if got := b.source(t, a); got != backup.Addr() {
		t.Errorf("after a failover for other peers, the path leaves from %v, want %v", got, backup.Addr())
	}
	b.ResetSources(func(remote netip.Addr) bool { return remote == a.addr.Addr() })
	if path, probe := b.source(t, a), b.sources.forProbe(b.sock, a.addr).SrcIP(); path.IsValid() || probe.IsValid() {
		t.Errorf("the path leaves from %v and its probe from %v, want the kernel's choice", path, probe)
	}
}

// Somebody recorded a probe and sends it to another address of ours.
func TestReplayedProbeDoesNotMoveSource(t *testing.T) {
	a, b := newGateway(t, nil, 1), newGateway(t, nil, 2)
	a.run(t)
	b.run(t)
	introduce(t, a, b)
	mustProbe(t, a, b, b.at("127.0.0.7"))
	mustProbe(t, b, a, a.addr)
	probe := make([]byte, ProbeSize)
	a.sealProbe(probe, a.peer(b.own.ID).sendKeys(), kindProbe, &Probe{Boot: a.own.Boot})
	for range 10 {
		b.receiveControl(append([]byte(nil), probe...), udp.NewEndpoint(a.addr, netip.MustParseAddr("127.0.0.66")))
		mustProbe(t, b, a, a.addr)
		if got := b.source(t, a); got != netip.MustParseAddr("127.0.0.7") {
			t.Fatalf("a replay moved the path to %v", got)
		}
	}
}

func TestWaysAreBounded(t *testing.T) {
	a := newGateway(t, newMemNet(), 1)
	proven := netip.MustParseAddrPort("192.0.2.1:1")
	a.sources.noteReply(a.sock, a.sock.endpoint(proven))
	for i := range 3 * maxSourceEntries {
		a.sources.noteProbe(a.sock, a.sock.endpoint(netip.AddrPortFrom(netip.AddrFrom4([4]byte{203, 0, byte(i >> 8), byte(i)}), uint16(i>>16+1))))
	}
	if len(a.sources.entries) > maxSourceEntries || a.sources.entries[proven] == nil {
		t.Errorf("%d remembered, the proven one %t", len(a.sources.entries), a.sources.entries[proven] != nil)
	}
}
