package link

import (
	"bytes"
	"net"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// The kernel itself is in make kernel. Here the port sends in its place, as nftables makes it seem.
func TestHopTakesPacketsOfTheKernelAlone(t *testing.T) {
	a, relay, b := newGateway(t, nil, 1), newGateway(t, nil, 2), newGateway(t, nil, 3)
	a.hops = newHops()
	relay.run(t)
	hide(t, a, relay, b)
	relay.SetRelayLimits(&plenty)
	fns, _, err := b.Bind().Open(0)
	if err != nil {
		t.Fatal(err)
	}
	var device readers
	device.start(t, b.Bind(), fns)
	defer device.wg.Wait()
	defer b.Bind().Close()

	end := a.peer(b.own.ID).endpoint
	hop := end.Address()
	stranger, err := net.DialUDP("udp4", nil, net.UDPAddrFromAddrPort(hop))
	if err != nil {
		t.Fatal(err)
	}
	defer stranger.Close()
	if _, err := stranger.Write(numbered(1)); err != nil {
		t.Fatal(err)
	}
	if err := a.sock.send([][]byte{numbered(2)}, a.sock.endpoint(hop)); err != nil {
		t.Fatal(err)
	}
	testwait.True(t, "a packet", func() bool { return len(device.got) > 0 })
	if got := <-device.got; !bytes.Equal(got, numbered(2)) {
		t.Errorf("%x came first", got)
	}

	if a.SetPath(b.own.ID, via.Named(b.addr)); end.Address() != b.addr {
		t.Errorf("with a direct path the kernel sends to %v", end.Address())
	}
	a.SetPath(b.own.ID, via.Relayed(relay.own.ID, b.own.ID))
	if a.RemovePeer(b.own.ID); end.Address().IsValid() || len(a.hops.sockets) > 0 || len(a.hops.peerAt) != 1 { // the relay
		t.Error("the hop outlives its peer")
	}
}
