package link

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

func TestFramedProbesAndWireGuardPassFromASecondPort(t *testing.T) {
	ga, gb := newGateway(t, nil, 1), newGateway(t, nil, 2)
	ga.run(t)
	gb.run(t)
	introduce(t, ga, gb)
	end := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), gb.LocalPort())
	path := ga.SecondPort(gb.own.ID, end)
	if err := ga.SendProbe(gb.own.ID, path, [16]byte{1}, ProbeSize); err != nil {
		t.Fatal(err)
	}
	for _, handshake := range []bool{true, false} {
		if err := ga.SendFramedProbe(gb.own.ID, path, [16]byte{2}, handshake); err != nil {
			t.Fatal(err)
		}
	}
	testwait.True(t, "replies", func() bool { return len(ga.gotReplies()) == 3 })
	back := gb.lastCame()
	if back.Port() == ga.LocalPort() || ga.Remote(path) != end {
		t.Fatalf("probes came from %v, and the path leads to %v", back, ga.Remote(path))
	}
	if err := gb.SendProbe(ga.own.ID, via.Named(back), [16]byte{3}, ProbeSize); err != nil {
		t.Fatal(err)
	}
	testwait.True(t, "a reply", func() bool { return len(gb.gotReplies()) == 1 })
	if got := gb.gotReplies()[0].Probe.Observed; got != end {
		t.Errorf("reflexive address %v, want %v", got, end)
	}
	ga.SetPath(gb.own.ID, path)
	gb.SetPath(ga.own.ID, via.Named(back))
	a, b := newWG(t, ga, false, gb), newWG(t, gb, false, ga)
	ping(t, a, b)
	ping(t, b, a)

	ga.RemovePeer(gb.own.ID)
	if ga.Remote(path).IsValid() {
		t.Error("the second port outlives its peer")
	}
}

func TestWireGuardMessageIsNoFramedProbe(t *testing.T) {
	g := newGateway(t, nil, 1)
	for size := range 200 {
		for _, typ := range []byte{1, 2, 3, 4} {
			b := make([]byte, 4+size)
			b[0] = typ
			copy(b[framedAt:], []byte{typeProbe, version})
			if g.isFramedProbe(b) {
				t.Errorf("type %d, %d bytes, without the tag of the mesh", typ, len(b))
			}
		}
	}
}

func TestSecondPortChangesOnlyWhileItGetsNoAnswer(t *testing.T) {
	ga, gb := newGateway(t, nil, 1), newGateway(t, nil, 2)
	ga.run(t)
	introduce(t, ga, gb)
	path := ga.SecondPort(gb.own.ID, netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), gb.LocalPort()))
	probe := func() string {
		if err := ga.SendProbe(gb.own.ID, path, [16]byte{1}, ProbeSize); err != nil {
			t.Fatal(err)
		}
		return ga.secondPorts.find(path).conn.LocalAddr().String()
	}
	first := probe()
	unansweredSince := ga.secondPorts.find(path).unansweredSince
	unansweredSince.Add(-int64(secondPortSilence))
	second := probe()
	if second == first {
		t.Errorf("the probes keep the flow from %s, which gets no answer", first)
	}
	gb.run(t)
	testwait.True(t, "an answer", func() bool { return unansweredSince.Load() == 0 })
	if third := probe(); third != second {
		t.Errorf("the flow from %s was answered, and has moved to %s", second, third)
	}
}
