package overlay

import (
	"context"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestMemberThatAsksForManyHostsHoldsFewSockets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newOffice(t).registry(new(notes))
		var opened atomic.Int32
		s := &survey{
			self: g.self, api: &peerAPI{board: g.board},
			routes: func() []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix("10.9.0.0/16")} },
			echo: func(ctx context.Context, _ netip.Addr) (time.Duration, error) {
				opened.Add(1)
				<-ctx.Done()
				return 0, ctx.Err()
			},
		}
		var req apiRequest
		for i := range apiMaxHosts {
			req.Hosts = append(req.Hosts, netip.AddrFrom4([4]byte{10, 9, 1, byte(i)}))
		}
		for _, streams := range []int{8, 1} {
			var wg sync.WaitGroup
			for range streams {
				wg.Go(func() { _ = s.hosts(t.Context(), GatewayID{}, req, new(apiResponse)) })
			}
			wg.Wait()
			if n := opened.Swap(0); n != apiMaxHosts {
				t.Errorf("%d requests had %d sockets, want %d", streams, n, apiMaxHosts)
			}
		}
	})
}

func TestMemberCannotRenewWithoutEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newOffice(t)
		g := o.registry(new(notes))
		greedy, other := o.mustOffer(g, o.newMember("a", "10.71.0.0/24").record()), o.mustOffer(g, o.newMember("b", "10.72.0.0/24").record())
		co := &courier{board: g.board, self: g.self, registry: g}
		co.issuing.Store(o.issuer)
		renewals := func(id GatewayID, asked int) (n int) {
			for range asked {
				if co.answerRenewal(t.Context(), id, apiRequest{}, new(apiResponse)) == nil {
					n++
				}
			}
			return n
		}
		first, beside := renewals(greedy.ID, 1000), renewals(other.ID, 1)
		time.Sleep(time.Minute) // virtual
		if later := renewals(greedy.ID, 1000); first != renewBurst || beside != 1 || later != 1 {
			t.Errorf("%d at once, %d for another member, %d a minute later", first, beside, later)
		}
	})
}
