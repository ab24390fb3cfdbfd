//go:build integration || kernel || released

package meshlab_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/meshlab"
	"github.com/planetmesh/planetmesh/internal/lab/netlab"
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

// losesNothing lets something happen while datagrams make the round between a and b.
func (w internet) losesNothing(ctx context.Context, what string, happen func()) {
	w.t.Helper()
	pulse, err := w.World().StartPulse(ctx, "a", "b", 20*time.Millisecond)
	w.must(err)
	defer func() {
		beats := pulse.Stop()
		w.t.Logf("%s: %+v", what, beats)
		if beats.Lost > 0 {
			w.t.Errorf("%s: %d of %d datagrams were lost", what, beats.Lost, beats.Sent)
		}
	}()
	w.must(pulse.Await(ctx))
	happen()
	w.must(pulse.Await(ctx))
}

// copies sends long packets there and back.
func (w internet) copies(ctx context.Context, from, to string) {
	w.t.Helper()
	w.must(w.World().CheckTCP(ctx, from, to, w.World().Host(to).Addr(), 1<<20))
}

// copiesOverIPv6 does so between the overlay addresses of two gateways.
func (w internet) copiesOverIPv6(ctx context.Context, from, to string) {
	w.t.Helper()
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
	w.must(meshlab.Await(ctx, func() error {
		there, err := w.Peer(ctx, a, b)
		back, errBack := w.Peer(ctx, b, a)
		if !there.PostQuantum || !back.PostQuantum {
			time.Sleep(500 * time.Millisecond)
			return errors.Join(errors.New(a+" and "+b+" are not post-quantum"), err, errBack)
		}
		return nil
	}))
	w.copies(ctx, a, b)
}
