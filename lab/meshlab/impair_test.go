//go:build integration || kernel

package meshlab_test

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// impairAtA runs meshd impair.
func (w internet) impairAtA(ctx context.Context, args string) string {
	w.t.Helper()
	out, err := w.Meshd(ctx, "gw-a", strings.Fields("impair "+args)...)
	w.must(err)
	return out
}

// arrive waits until so many of ten datagrams from a arrive at b, none of them earlier than it may.
func (w internet) arrive(ctx context.Context, want int, delay time.Duration) {
	w.t.Helper()
	testwait.Until(w.t, func() error {
		got, err := w.World().Send(ctx, netlab.Flow{From: "a", To: "b", Count: 10, Linger: delay + 200*time.Millisecond})
		for _, a := range got {
			if a.Took < delay {
				w.t.Fatalf("a datagram took %v, want %v", a.Took, delay)
			}
		}
		if len(got) != want {
			return fmt.Errorf("%d arrived, want %d", len(got), want)
		}
		return err
	})
}

// impairs is what every data path must do. It leaves all from a to b lost.
func (w internet) impairs(ctx context.Context) {
	w.t.Helper()
	w.impairAtA(ctx, "set --to b --delay 30ms --duplicate 100%")
	w.arrive(ctx, 20, 30*time.Millisecond)
	w.impairAtA(ctx, "set --to b --both --delay 2ms --reorder 1% --mtu 1400")
	w.copies(ctx, "a", "b")
	w.copiesOverIPv6(ctx, "a")
	testwait.Until(w.t, func() error { return w.Shell(ctx, "gw-a", "ip route show 10.0.2.0/24 | grep 'mtu.* 1328'") })
	w.impairAtA(ctx, "set --to 10.0.2.8 --loss 100%")
	w.arrive(ctx, 10, 2*time.Millisecond)
	w.impairAtA(ctx, "set --to 10.0.2.8/31 --loss 100%")
	w.arrive(ctx, 0, 0)
	w.impairAtA(ctx, "clear --all")
	w.arrive(ctx, 10, 0)
	w.impairAtA(ctx, "set --to b --loss 100% --for 300ms")
	w.arrive(ctx, 10, 0)
	w.impairAtA(ctx, "set --to * --loss 100%")
	w.arrive(ctx, 0, 0)
}
