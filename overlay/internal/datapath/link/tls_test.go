package link

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"testing"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

func TestEverythingGoesOverTLS(t *testing.T) {
	ga, gb := newGateway(t, nil, 1), newGateway(t, nil, 2)
	ga.run(t)
	gb.run(t)
	introduce(t, ga, gb)
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() { served <- gb.ServeTLS(ctx, l) }()
	defer func() {
		stop()
		if err := <-served; err != nil {
			t.Error(err)
		}
	}()
	end := netip.MustParseAddrPort(l.Addr().String())
	way := ga.TLSPath(end)
	if ga.Remote(way) != end {
		t.Fatalf("%v leads to %v", way, ga.Remote(way))
	}
	for _, size := range []int{ProbeSize, MaxProbe} {
		if err := ga.SendProbe(gb.own.ID, way, [16]byte{byte(size)}, size); err != nil {
			t.Fatal(err)
		}
	}
	testwait.True(t, "replies", func() bool { return len(ga.gotReplies()) == 2 })
	for _, r := range ga.gotReplies() {
		if r.From != way.Name() || r.Probe.Observed.IsValid() {
			t.Errorf("reply from %v, which saw us at %v", r.From, r.Probe.Observed)
		}
	}
	back := gb.lastCame()
	if !via.Named(back).IsTLS() {
		t.Fatalf("the probe came from %v", back)
	}
	ga.SetPath(gb.own.ID, way)
	gb.SetPath(ga.own.ID, via.Named(back))
	a, b := newWG(t, ga, false, gb), newWG(t, gb, false, ga)
	for range 3 {
		ping(t, a, b)
		ping(t, b, a)
	}
	if err := gb.SendGossip(ga.own.ID, []byte("news")); err != nil {
		t.Fatal(err)
	}
	testwait.True(t, "gossip", func() bool { return len(ga.gotGossip()) == 1 })
	if _, err := ga.StreamConn().WriteTo([]byte("stream"), netUDP(way.Name())); err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 100)
	if n, from, err := readWithin(gb.StreamConn(), buf); err != nil || string(buf[:n]) != "stream" || netAddrPort(from) != back {
		t.Errorf("stream: %q from %v, error %v", buf[:n], from, err)
	}
}

func TestInboxBeginsABatchWithALongDatagram(t *testing.T) {
	in, want := newInbox(0), []int{10, 500, 20, 600}
	for _, size := range want {
		in.put(make([]byte, size), via.Path{})
	}
	receive, _, err := in.receiver()
	bufs, sizes := [][]byte{make([]byte, 1000), make([]byte, 100), make([]byte, 100)}, make([]int, 3)
	var got []int
	for err == nil && len(got) < len(want) {
		var n int
		n, err = receive(bufs, sizes, make([]conn.Endpoint, 3))
		got = append(got, sizes[:n]...)
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
}
