package link

import (
	"testing"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// openDevice reads the packets of a gateway, and returns the TOS byte of each.
func openDevice(t *testing.T, g *gateway) <-chan byte {
	t.Helper()
	fns, _, err := g.Bind().Open(0)
	if err != nil {
		t.Fatal(err)
	}
	got := make(chan byte, 16)
	for _, receive := range fns {
		go func() { // ends with the Port
			bufs, sizes, from := [][]byte{make([]byte, MaxProbe)}, []int{0}, []conn.Endpoint{nil}
			for {
				if _, err := receive(bufs, sizes, from); err != nil {
					return
				}
				if sizes[0] > 0 {
					got <- udp.TOSOf(from[0])
				}
			}
		}()
	}
	return got
}

func TestECNIsSentOnlyWhereMarksArePassedOn(t *testing.T) {
	const dscp = 46 << 2
	for name, row := range map[string]struct {
		relayed, noECNRelay, noECNPeer, noECNSecondLeg, noECNDevice, fragmented bool
		tos, want                                                               byte
		dropped                                                                 bool
	}{
		"direct":                           {tos: dscp | udp.ECT0, want: udp.ECT0},
		"direct, marked":                   {tos: udp.CE, want: udp.CE},
		"peer without ECN":                 {noECNPeer: true, tos: udp.ECT1},
		"fragmented":                       {fragmented: true, tos: udp.ECT0},
		"device that discards marks":       {noECNDevice: true, tos: udp.CE, dropped: true},
		"relayed":                          {relayed: true, tos: udp.ECT1, want: udp.ECT1},
		"relayed, marked":                  {relayed: true, tos: udp.CE, want: udp.CE},
		"relay without ECN":                {relayed: true, noECNRelay: true, tos: udp.ECT0},
		"relayed peer without ECN":         {relayed: true, noECNPeer: true, tos: udp.ECT0},
		"second leg without ECN":           {relayed: true, noECNSecondLeg: true, tos: udp.ECT0},
		"second leg without ECN, and mark": {relayed: true, noECNSecondLeg: true, tos: udp.CE, dropped: true},
	} {
		t.Run(name, func(t *testing.T) {
			a, relay, b := newGateway(t, nil, 1), newGateway(t, nil, 2), newGateway(t, nil, 3)
			b.ecn, relay.ecn = !row.noECNDevice, true
			relay.run(t)
			relay.SetRelayLimits(&plenty)
			if row.relayed {
				hide(t, a, relay, b)
			} else {
				introduce(t, a, relay, b)
			}
			announce := func(at, of *gateway, ecn bool) {
				keys := record(of.own)
				keys.Relays, keys.ECN = of == relay, ecn
				if err := at.SetPeer(keys); err != nil {
					t.Fatal(err)
				}
			}
			announce(a, b, !row.noECNPeer)
			announce(a, relay, !row.noECNRelay)
			announce(relay, b, !row.noECNSecondLeg)
			if row.fragmented {
				a.SetFragmentSize(b.own.ID, 1100)
			}
			got := openDevice(t, b)
			packet := append([]byte{typeTransport}, make([]byte, 1399)...)
			if n, err := udp.SenderOf(a.Bind()).SendBatch([][]byte{packet}, a.peer(b.own.ID).endpoint, row.tos); n != 1 || err != nil {
				t.Fatalf("%d taken: %v", n, err)
			}
			marks := func() uint64 { return b.Counters().CongestionMark + relay.Counters().CongestionMark }
			testwait.True(t, "the packet or its drop", func() bool { return len(got) > 0 || marks() > 0 })
			if dropped := marks() > 0; dropped != row.dropped {
				t.Fatalf("dropped: %t", dropped)
			}
			if !row.dropped {
				if tos := <-got; tos != row.want {
					t.Errorf("TOS byte %#x, want %#x", tos, row.want)
				}
			}
		})
	}
}
