package measure

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/wanemu"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/reconcile"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
	"github.com/planetmesh/planetmesh/planet"
)

const rtt = 30 * time.Millisecond

// underlay is port and prober. Only the peer up has a path, on which probes return after rtt.
type underlay struct {
	up      trust.GatewayID
	replies chan [16]byte
}

func (underlay) NeedMTU(trust.GatewayID) {}

func (u underlay) Path(id trust.GatewayID) (path.Path, bool) {
	return path.Path{Via: via.Direct(netip.MustParseAddrPort("192.0.2.9:17946")), Alive: true, RTT: rtt, Loss: 0.12345, MTU: 1312}, id == u.up
}

func (u underlay) SendProbe(id trust.GatewayID, _ via.Path, challenge [16]byte, _ int) error {
	if id == u.up {
		time.AfterFunc(rtt, func() { u.replies <- challenge })
	}
	return nil
}

// denying is an ACL that denies ICMP to the addresses in it.
type denying []netip.Addr

func (d denying) Pingable(_ context.Context, _ trust.GatewayID, hosts []netip.Addr) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(hosts), func(host netip.Addr) bool { return slices.Contains(d, host) })
}

func (d denying) Evaluate(ctx context.Context, f meshtypes.Flow) (meshtypes.Verdict, error) {
	return meshtypes.Verdict{Allow: !slices.Contains(d, f.To), Line: 3, Rule: "deny from any to any", Organisation: "planet"}, ctx.Err()
}

// newService returns the service of site one. Site two answers probes, site three does not; neither has a peer API.
func newService(t *testing.T, echo func(context.Context, netip.Addr) (time.Duration, error)) (s *Service, two, three trust.GatewayID) {
	l := peerstest.New()
	statetest.Must(l.Registry.PutOwn(l.Gateway.Record()))
	two, three = l.Add(l.CA.Gateway("gw-two", "two").Record()).ID, l.Add(l.CA.Gateway("gw-three", "three").Record()).ID
	u := underlay{up: two, replies: make(chan [16]byte)}
	api := peerapitest.Network{}.Add(t.Context(), l.Self, l.Report, func(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
		switch req.Op {
		case peerapi.OpRow:
			return s.HandleRow(ctx, from, req, resp)
		case peerapi.OpHosts:
			return s.HandleHosts(ctx, from, req, resp)
		}
		return s.HandleMeasure(ctx, from, req, resp)
	})
	s = New(Config{
		Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, Port: u, Prober: u, API: api, MTU: 1420, Echo: echo, ACL: denying{},
		Reconciler: reconcile.New(reconcile.Config{}), WANEmu: wanemu.New(wanemu.Config{
			Self: l.Self, Report: l.Report, Registry: l.Registry,
			Revocations: l.Revocations,
		}),
	})
	go func() { // ends with the test
		for {
			select {
			case challenge := <-u.replies:
				if s.ProbeReply(three, challenge) || !s.ProbeReply(two, challenge) {
					t.Error("a reply was matched to the wrong peer")
				}
			case <-t.Context().Done():
				return
			}
		}
	}()
	return s, two, three
}

func TestPingUsesAProbeWithoutICMP(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, two, three := newService(t, nil)
		if got, err := s.Ping(t.Context(), two); err != nil || got.RTT != rtt || got.Via != "probe" {
			t.Errorf("got %+v, %v", got, err)
		}
		for id, want := range map[trust.GatewayID]error{three: peers.ErrNoPath, {9}: peers.ErrUnknownGateway} {
			if _, err := s.Ping(t.Context(), id); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		}
	})
}

func TestMatrixShowsGatewaysThatDoNotAnswerAsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _, _ := newService(t, nil)
		_, cells := s.Matrix(t.Context())
		var got []string
		for _, c := range slices.Concat(cells...) {
			got = append(got, c.State)
		}
		if want := strings.Fields("self down up  unknown self unknown  unknown unknown self"); !slices.Equal(got, want) { // one, three, two
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

func TestHostsOutsideTheMeshAreNotPinged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _, _ := newService(t, func(context.Context, netip.Addr) (time.Duration, error) { return rtt, nil })
		_, cells, err := s.HostMatrix(t.Context(), []netip.Addr{netip.MustParseAddr("10.1.0.7"), netip.MustParseAddr("192.0.2.7")})
		if err != nil || cells[0][0].State != stateUp || cells[0][1].State != stateUnknown {
			t.Errorf("got %+v, %v", cells, err)
		}
		if _, _, err := s.HostMatrix(t.Context(), make([]netip.Addr, maxHosts+1)); !errors.Is(err, errTooManyHosts) {
			t.Errorf("got %v, want %v", err, errTooManyHosts)
		}
	})
}

func TestPeerThatAsksForManyHostsHoldsFewSockets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var opened atomic.Int32
		s, two, _ := newService(t, func(ctx context.Context, _ netip.Addr) (time.Duration, error) {
			opened.Add(1)
			<-ctx.Done()
			return 0, ctx.Err()
		})
		var req peerapi.Request
		for i := range maxHosts {
			req.Hosts = append(req.Hosts, netip.AddrFrom4([4]byte{10, 1, 1, byte(i)}))
		}
		for _, streams := range []int{8, 1} {
			var wg sync.WaitGroup
			for range streams {
				wg.Go(func() { _ = s.HandleHosts(t.Context(), two, req, new(peerapi.Response)) })
			}
			wg.Wait()
			if n := opened.Swap(0); n != maxHosts {
				t.Errorf("%d requests had %d sockets, want %d", streams, n, maxHosts)
			}
		}
	})
}

func TestSurveyFindsLatencyLossAndMTU(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, two, _ := newService(t, nil)
		got, err := s.Survey(t.Context(), planet.Survey{Probes: 2, Gap: time.Second})
		want := []planet.Series{
			{From: "one", To: "three", RTTs: []time.Duration{0, 0}, MTU: 1340}, {From: "one", To: "two", RTTs: []time.Duration{rtt, rtt}, MTU: 1340},
		}
		if err != nil || !reflect.DeepEqual(got.Series, want) || len(got.Absent) != 2 {
			t.Errorf("got %+v, %v, want %+v and two absent gateways", got, err, want)
		}
		err = s.HandleMeasure(t.Context(), two, peerapi.Request{Survey: planet.Survey{Bandwidth: true}}, new(peerapi.Response))
		if err == nil || !strings.Contains(err.Error(), "not allowed") {
			t.Errorf("bandwidth without permission: %v", err)
		}
	})
}

func TestHostsThatTheACLDeniesAreNotPinged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		open, closed := netip.MustParseAddr("10.1.0.7"), netip.MustParseAddr("10.1.0.8")
		s, two, _ := newService(t, func(_ context.Context, to netip.Addr) (time.Duration, error) {
			if to == closed {
				t.Errorf("%v was pinged", to)
			}
			return rtt, nil
		})
		s.cfg.ACL = denying{closed}
		var resp peerapi.Response
		err := s.HandleHosts(t.Context(), two, peerapi.Request{Hosts: []netip.Addr{open, closed}}, &resp)
		if err != nil || resp.Cells[0].State != stateUp || resp.Cells[1].State != stateUnknown {
			t.Errorf("got %+v, %v", resp.Cells, err)
		}
	})
}

func TestPingNamesTheRuleThatDeniesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, two, _ := newService(t, func(ctx context.Context, _ netip.Addr) (time.Duration, error) {
			<-ctx.Done()
			return 0, ctx.Err()
		})
		ping := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := s.Ping(ctx, two)
			return err
		}
		if err := ping(); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("allowed and lost: %v", err)
		}
		r, _ := s.cfg.Registry.Get(two)
		s.cfg.ACL = denying{r.Overlay}
		if err := ping(); !errors.Is(err, ErrDenied) || !strings.HasSuffix(err.Error(), "ACL of planet: line 3: deny from any to any") {
			t.Errorf("denied: %v", err)
		}
	})
}

func TestRowOfOnePeerHasLossAndOnlyKnownGateways(t *testing.T) {
	s, two, three := newService(t, nil)
	s.cfg.API = peerapi.New(peerapi.Config{Self: s.cfg.Self, Report: s.cfg.Report, Streams: peerapitest.Pipe(func(to trust.GatewayID, conn net.Conn) {
		peerapi.New(peerapi.Config{Report: s.cfg.Report, Handler: peerapitest.Handler(func(ctx context.Context, _ trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
			resp.Cells = []peerapi.Cell{{Gateway: trust.GatewayID{9}.String(), State: stateUp}, {Gateway: "no ID", State: stateUp}}
			return s.HandleRow(ctx, to, req, resp)
		})}).Serve(t.Context(), to, conn)
	})})
	want := map[trust.GatewayID]peerapi.Cell{two: {Gateway: two.String(), State: stateUp, RTT: rtt, Loss: new(0.123)}}
	if got, err := s.Row(t.Context(), three); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
	if _, err := s.Row(t.Context(), trust.GatewayID{9}); !errors.Is(err, peers.ErrUnknownGateway) {
		t.Errorf("row of an unknown gateway: %v", err)
	}
}
