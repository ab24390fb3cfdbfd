package core_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// targets returns whom datagrams went to, of those that accept takes, and how many
// bytes each got.
func (tp *tap) targets(accept func(netip.Addr) bool) map[netip.Addr]int {
	tp.mu.Lock()
	defer tp.mu.Unlock()
	out := make(map[netip.Addr]int)
	for _, d := range tp.sent {
		if a := d.to.Addr().Unmap(); accept(a) {
			out[a] += len(d.b)
		}
	}
	return out
}

// A member that names other private addresses in every record wants the others to
// look for somebody in their own networks.
func TestMemberThatNamesPrivateNetworksMakesNobodyAScanner(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, m := newSiege(t, 3)
		defer w.end(m)
		var sent tap
		watched := w.config(1)
		if err := w.meshes[1].Close(); err != nil {
			t.Fatal(err)
		}
		watched.ListenPacket = sent.on(w.network.Host(underlay(1)))
		var err error
		if w.meshes[1], err = core.Open(t.Context(), watched); err != nil {
			t.Fatal(err)
		}
		const minutes = 60
		for n := range minutes * 6 {
			r := m.draft(uint64(n + 1))
			r.Endpoints = nil
			for i := range 8 {
				r.Endpoints = append(r.Endpoints, netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 168, byte(n), byte(i + 1)}), 22))
			}
			m.mustIntroduce(endpoint(1), m.sign(r))
			time.Sleep(10 * time.Second) // virtual
		}
		asked := sent.targets(netip.Addr.IsPrivate)
		if least, most := 8, 8+minutes/10; len(asked) < least || len(asked) > most {
			t.Errorf("%d private addresses were asked in an hour, want %d to %d", len(asked), least, most)
		}
	})
}

// Many members that name one host of a private network make nobody flood it.
func TestMembersThatNameOneHostMakeNobodyAReflector(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const n = 12
		w := newWorld(t, n, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}, Seed: 3})
		defer w.stop()
		var sent tap
		watched := w.config(1)
		watched.ListenPacket = sent.on(w.network.Host(underlay(1)))
		var err error
		if w.meshes[1], err = core.Open(t.Context(), watched); err != nil {
			t.Fatal(err)
		}
		victim := netip.MustParseAddrPort("10.99.0.1:53")
		for i := 2; i < n; i++ {
			m := newAttacker(t, w.stores[i])
			m.run(w.network.Host(underlay(i)), core.DefaultPort)
			r := m.draft(1)
			r.Endpoints = []netip.AddrPort{victim}
			m.mustIntroduce(endpoint(1), m.sign(r))
			m.stop()
		}
		const minutes = 10
		time.Sleep(minutes * time.Minute) // virtual
		got := sent.targets(func(a netip.Addr) bool { return a == victim.Addr() })[victim.Addr()]
		if most := (minutes*60 + 5) * 128 / 4; got == 0 || got > most {
			t.Errorf("%d bytes went to a host that ten members name, want 1 to %d", got, most)
		}
	})
}
