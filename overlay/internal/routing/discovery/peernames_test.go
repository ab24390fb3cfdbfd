package discovery

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
)

func withNames(names ...string) func(*record.Record) {
	return func(r *record.Record) { r.EndpointNames = names }
}

func TestNameOfAPeerIsResolvedOnlyWhileThePeerIsUnreachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lookups atomic.Int64
		moved := netip.MustParseAddrPort("198.51.100.7:9")
		s, l, _, probed := newService(Config{Virtual: true, LookupHost: func(_ context.Context, host string) ([]netip.Addr, error) {
			if host != "hub.example.org" {
				t.Errorf("%q was looked up", host)
			}
			lookups.Add(1)
			return []netip.Addr{moved.Addr(), netip.MustParseAddr("127.0.0.1")}, nil
		}})
		hub := l.Add(l.CA.Gateway("gw-hub", "hub", "10.3.0.0/16").Record(withNames("hub.example.org:9", "no/host:9")))
		l.SetPath(hub.ID, "198.51.100.1:9", true)
		go func() { _ = s.RunDNS(t.Context()) }()
		during := func(d time.Duration) int64 {
			time.Sleep(d) // virtual
			synctest.Wait()
			return lookups.Swap(0)
		}
		if got := during(10 * time.Minute); got != 0 {
			t.Errorf("%d lookups while the peer answers", got)
		}
		l.SetPath(hub.ID, "198.51.100.1:9", false)
		if got := during(time.Minute); got != 6 {
			t.Errorf("%d lookups in the first minute of the outage, want 6", got)
		}
		if want := (path.Candidate{Via: via.Direct(moved), Source: path.Record}); !slices.Contains(probed[hub.ID], want) {
			t.Errorf("the candidates %v lack %v", probed[hub.ID], want)
		}
		if got := s.NamedEndpoints(); !slices.Equal(got, []netip.AddrPort{moved}) {
			t.Errorf("introductions go to %v, want %v", got, moved)
		}
		during(recentOutage)
		if got := during(10 * time.Minute); got != 10 {
			t.Errorf("%d lookups in ten minutes of a long outage, want 10", got)
		}
	})
}

func TestFailedLookupOfAPeerIsAWarningDuringItsOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, l, _, _ := newService(Config{Virtual: true, LookupHost: func(context.Context, string) ([]netip.Addr, error) {
			return nil, errors.New("no server answers")
		}})
		hub := l.Add(l.CA.Gateway("gw-hub", "hub", "10.3.0.0/16").Record(withNames("hub.example.org:9")))
		go func() { _ = s.RunDNS(t.Context()) }()
		for _, alive := range []bool{false, true} {
			l.SetPath(hub.ID, "198.51.100.1:9", alive)
			time.Sleep(time.Minute) // virtual
			synctest.Wait()
			if got := fmt.Sprint(l.Report.Warnings()); strings.Contains(got, "hub.example.org:9 of gateway gw-hub: no server answers") == alive {
				t.Errorf("the peer answers: %t, and the warnings are %s", alive, got)
			}
		}
	})
}

func TestNameOfAPeerCannotScanThePrivateNetwork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lookups atomic.Int64
		s, l, _, probed := newService(Config{Virtual: true, LookupHost: func(context.Context, string) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr(fmt.Sprint("192.168.0.", lookups.Add(1)))}, nil
		}})
		liar := l.Add(l.CA.Gateway("gw-liar", "liar", "10.3.0.0/16").Record(withNames("liar.example.org:22")))
		go func() { _ = s.RunDNS(t.Context()) }()
		private := make(map[via.Path]bool)
		for range 50 {
			time.Sleep(fastLookupPause) // virtual
			synctest.Wait()
			for _, c := range probed[liar.ID] {
				if c.Via.Addr().Port() == 22 {
					private[c.Via] = true
				}
			}
			if got := s.NamedEndpoints(); len(got) > 0 {
				t.Fatalf("introductions go to %v", got)
			}
		}
		if len(private) == 0 || len(private) > record.MaxEndpoints {
			t.Errorf("%d private addresses became candidates, want 1 to %d", len(private), record.MaxEndpoints)
		}
	})
}
