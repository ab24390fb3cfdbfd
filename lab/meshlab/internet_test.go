//go:build integration || kernel || released

package meshlab_test

import (
	"context"
	"errors"
	"maps"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// internet is a world whose hosts reach each other, for one test.
type internet struct {
	*meshlab.Internet
	t *testing.T
}

func newInternet(ctx context.Context, t *testing.T, program string, sites ...meshlab.Site) internet {
	t.Helper()
	lab, err := meshlab.StartInternet(ctx, program, sites...)
	w := internet{lab, t}
	w.must(err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(lab.Logs())
		}
		w.must(lab.Close())
	})
	w.must(lab.Connect(ctx))
	return w
}

// testLimit bounds a whole test, which consists of many waits.
const testLimit = 3 * testwait.Deadline

func within(t *testing.T, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func (w internet) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

// losesNothing runs event while b echoes datagrams of a. The datagrams must pass before and after. Their loss is a
// budget, because VRRP and path probes fail over from a gateway that gets no CPU for half a second.
func (w internet) losesNothing(ctx context.Context, what string, event func()) {
	w.t.Helper()
	pulse, err := w.World().StartPulse(ctx, "a", "b", 20*time.Millisecond)
	w.must(err)
	defer func() {
		beats := pulse.Stop()
		w.t.Logf("%s: %+v", what, beats)
		testwait.Budget(w.t, "datagrams lost in "+what, beats.Lost, 0)
		if beats.Lost > 0 {
			w.logDrops(ctx)
			w.t.Log(w.Logs())
		}
	}()
	w.must(pulse.Await(ctx))
	event()
	w.must(pulse.Await(ctx))
}

// logDrops logs the drop counters of meshd, of the TUN device and of the UDP sockets on each gateway.
func (w internet) logDrops(ctx context.Context) {
	w.t.Helper()
	for _, site := range w.Sites {
		for _, host := range site.Gateways() {
			s, _ := w.Status(ctx, host) // a stopped gateway has only the counters of the kernel
			maps.DeleteFunc(s.Counters, func(_ string, n uint64) bool { return n == 0 })
			kernel, _ := w.World().Host(host).Run(ctx, "sh", "-c", "grep ^Udp: /proc/net/snmp; grep . /sys/class/net/pm0/statistics/?x_dropped")
			w.t.Logf("counters of %s: %v\n%s", host, s.Counters, kernel)
		}
	}
}

// copies sends long packets there and back.
func (w internet) copies(ctx context.Context, from, to string) {
	w.t.Helper()
	w.must(w.World().CheckTCP(ctx, from, to, w.World().Host(to).Addr(), 1<<20))
}

// copiesOverIPv6 does so between the overlay addresses of the gateways of a site and of site b.
func (w internet) copiesOverIPv6(ctx context.Context, from string) {
	w.t.Helper()
	const to = "b"
	peer, err := w.Peer(ctx, from, to)
	w.must(err)
	w.must(w.World().CheckTCP(ctx, "gw-"+from, "gw-"+to, peer.Overlay, 1<<20))
}

var lowMTU = netlab.Link{MTU: 1280}

// drains takes the active gateway of the pair b out of service, and returns it.
func (w internet) drains(ctx context.Context) (host string) {
	w.t.Helper()
	host, err := w.ActiveGateway(ctx, "b")
	w.must(err)
	w.losesNothing(ctx, "drain and stop", func() {
		out, err := w.Meshd(ctx, host, "drain")
		w.t.Log(out)
		w.must(err)
		w.must(w.Stop(ctx, host))
	})
	return host
}

// postQuantum waits until a session has that at both ends, and uses it.
func (w internet) postQuantum(ctx context.Context, a, b string) {
	w.t.Helper()
	w.copies(ctx, a, b) // An idle pair has no session.
	testwait.Until(w.t, func() error {
		there, err := w.Peer(ctx, a, b)
		back, errBack := w.Peer(ctx, b, a)
		if !there.PostQuantum || !back.PostQuantum {
			return errors.Join(errors.New(a+" and "+b+" are not post-quantum"), err, errBack)
		}
		return nil
	})
	w.copies(ctx, a, b)
}
