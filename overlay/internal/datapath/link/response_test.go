package link

import (
	"bytes"
	"testing"
	"testing/synctest"

	"golang.zx2c4.com/wireguard/device"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

func TestHandshakeResponseWaitsForThePath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newMemNet()
		restarted, peer := newGateway(t, n, 1), newGateway(t, n, 2)
		introduce(t, restarted, peer)
		restarted.SetPath(peer.own.ID, via.Path{})
		fns, _, err := peer.Bind().Open(0)
		if err != nil {
			t.Fatal(err)
		}
		var r readers
		r.start(t, peer.Bind(), fns)
		message := func(kind, mark byte, size int) []byte {
			return append([]byte{kind, 0, 0, 0}, bytes.Repeat([]byte{mark}, size-4)...)
		}
		want := message(device.MessageResponseType, 2, device.MessageResponseSize)
		for _, b := range [][]byte{
			message(device.MessageResponseType, 1, device.MessageResponseSize),
			bytes.Clone(want),
			message(device.MessageInitiationType, 3, device.MessageInitiationSize),
			message(device.MessageTransportType, 4, device.MessageResponseSize),
		} {
			if err := restarted.Bind().Send([][]byte{b}, restarted.bind.endpointOf(t, peer.own.ID)); err != nil {
				t.Fatal(err)
			}
			clear(b)
		}
		if synctest.Wait(); len(r.got) != 0 || restarted.Counters().NoPath != 3 {
			t.Errorf("without a path, %d packets arrived and %d were dropped; want 0 and 3", len(r.got), restarted.Counters().NoPath)
		}
		for range 2 {
			restarted.SetPath(peer.own.ID, via.Named(peer.addr))
		}
		if synctest.Wait(); len(r.got) != 1 || !bytes.Equal(<-r.got, want) {
			t.Error("with a path, want the latest response once, and nothing else")
		}
		if err := peer.Bind().Close(); err != nil {
			t.Error(err)
		}
		r.wg.Wait()
	})
}
