package diagnose

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

var (
	// errNotPermitted is the same for every reason, so that it tells nothing.
	errNotPermitted = errors.New("only a flow from the asking gateway to this site that the ACL allows may be traced")
	errTooOften     = errors.New("too many flows were traced; try again in ten seconds")
	errNotObserving = errors.New("this gateway does not observe that flow")
)

// The values of peerapi.Trace.Checks besides those of blocking.
const (
	checkNoRouteBack = "no-route-back"
	checkNoRoute     = "no-route-to-host"
)

// watchLimit ends an observation whose result the requester does not fetch.
const watchLimit = 10 * time.Second

// watches are the observations for peers. Their rates and watchLimit bound their number: 18 of this organisation, 4 of others.
type watches struct {
	own, others *rate.Limiter

	mu      sync.Mutex // guards running
	running map[watchKey]*watch
}

type watchKey struct {
	requester trust.GatewayID
	token     uint32
}

type watch struct {
	*crossing
	observer Observer
	expiry   *time.Timer
}

func newWatches() *watches {
	return &watches{own: rate.NewLimiter(1, 8), others: rate.NewLimiter(0.1, 3), running: make(map[watchKey]*watch)}
}

// take removes an observation from the running ones. The caller must finish it.
func (w *watches) take(key watchKey) *watch {
	w.mu.Lock()
	defer w.mu.Unlock()
	found := w.running[key]
	if delete(w.running, key); found != nil {
		found.expiry.Stop()
	}
	return found
}

// Close ends the observations for peers. No request may be handled meanwhile or afterwards.
func (s *Service) Close() {
	s.watches.mu.Lock()
	running := s.watches.running
	s.watches.running = make(map[watchKey]*watch)
	s.watches.mu.Unlock()
	for _, w := range running {
		w.expiry.Stop()
		w.observer.Finish()
	}
}

// requester returns the record of a gateway that may learn about a flow: one from its own addresses to this gateway's
// or through its exit, which the ACL allows.
func (s *Service) requester(id trust.GatewayID, flow peerapi.Flow) (*record.Record, error) {
	requester, known := s.cfg.Registry.Get(id)
	own, published := s.cfg.Registry.Get(s.cfg.Self.ID)
	if !known || !published || !isGranted(requester, flow.From) || !s.forwardsTo(own, flow.To) || !s.cfg.ACL.Permits(requester, flow) {
		s.cfg.Report.Count("api.refused")
		return nil, errNotPermitted
	}
	return requester, nil
}

// forwardsTo reports whether this gateway announces an address, or is an exit for that address.
func (s *Service) forwardsTo(own *record.Record, addr netip.Addr) bool {
	return announces(own, addr).IsValid() || s.exitsTo(addr)
}

func (s *Service) exitsTo(addr netip.Addr) bool {
	return s.cfg.Reconciler.Site().Self.Exit.Has(cidr.Host(addr)) && site.IsInternet(addr) && s.announcer(addr) == nil
}

// HandleObserve answers peerapi.OpObserve. This gateway chooses the token, so that the requester can select no packets
// but those which it sends itself.
func (s *Service) HandleObserve(_ context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	requester, err := s.requester(from, req.Flow)
	if err != nil {
		return err
	}
	limiter := s.watches.others
	if s.cfg.Registry.SameOrganisation(requester) {
		limiter = s.watches.own
	}
	if !limiter.Allow() {
		s.cfg.Report.Count("api.refused")
		return errTooOften
	}
	key := watchKey{from, newToken()}
	w := &watch{crossing: s.cross(req.Flow, key.token)}
	w.in, w.config.KeepHost = s.cfg.Interface, s.cfg.KeepHost
	if w.observer, err = s.cfg.Network.Observe(w.config); err != nil {
		s.cfg.Report.Log.Debug("cannot observe a flow", "peer", nameOf(requester), "err", err)
		return errNotObserving
	}
	s.watches.mu.Lock()
	defer s.watches.mu.Unlock()
	s.watches.running[key], resp.Trace.Token = w, key.token
	w.expiry = time.AfterFunc(watchLimit, func() {
		if s.watches.take(key) != nil {
			w.observer.Finish()
		}
	})
	return nil
}

// HandleObserved answers peerapi.OpObserved. Another organisation learns only whether the flow stops at this gateway,
// and no packet is sent for it.
func (s *Service) HandleObserved(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	w := s.watches.take(watchKey{from, req.Token})
	if w == nil {
		s.cfg.Report.Count("api.refused")
		return errNotObserving
	}
	w.Observation = w.observer.Finish()
	requester, err := s.requester(from, w.flow)
	if err != nil {
		return err
	}
	t := peerapi.Trace{Arrived: w.Fates[flowtrace.Request].In != "", Replied: w.Fates[flowtrace.Reply].Out == s.cfg.Interface}
	findings := w.requests()
	if !slices.ContainsFunc(findings, isWarning) {
		for _, f := range w.replies() {
			// A gateway that is the LAN's bridge also sees replies to another machine, and does not route them.
			if w.Fates[flowtrace.Reply].Routed == "" && s.cfg.Registry.SameOrganisation(requester) {
				f = s.withKnownCause(ctx, f, s.cfg.Map.ToLAN(w.flow.To), w.out)
			}
			findings = append(findings, f)
		}
	}
	t.Blocked = slices.ContainsFunc(findings, func(f finding.Finding) bool { return !f.Note && gatewayFixes[f.Check] != "" })
	if !t.Blocked && !t.Replied && !s.routesBack(requester, w.flow.From) {
		t.Blocked, t.Checks = true, []string{checkNoRouteBack}
	}
	if !s.cfg.Registry.SameOrganisation(requester) {
		resp.Trace = peerapi.Trace{Blocked: t.Blocked}
		return nil
	}
	if !t.Blocked && !slices.ContainsFunc(findings, isWarning) {
		findings = append(findings, w.server(ctx, s.cfg.ACL.Permits(requester, peerapi.Flow{From: w.flow.From, To: w.flow.To, Protocol: "icmp"}))...)
	}
	for _, f := range findings {
		t.Findings = append(t.Findings, peerapi.Observed{Check: f.Check, Note: f.Note, Cause: f.Cause})
	}
	if r, err := s.cfg.Network.Route(w.flow.To); err == nil && w.out != "" {
		t.NextHop = s.nextHopFor(w.flow.To, r)
	}
	t.Local = w.out == ""
	resp.Trace = t
	return nil
}

// HandleTrace answers peerapi.OpTrace, for a requester that does not observe. It sends no packet and returns no text.
// Another organisation learns only whether a warning of this gateway may stop the flow.
func (s *Service) HandleTrace(_ context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	flow := req.Flow
	requester, err := s.requester(from, flow)
	if err != nil {
		return err
	}
	var t peerapi.Trace
	if !s.routesBack(requester, flow.From) {
		t.Checks = append(t.Checks, checkNoRouteBack)
	}
	t.Blocked = len(t.Checks) > 0
	for _, f := range s.warnings(blocking) { // they do not block the overlay address, but the requester wants to know
		t.Checks = append(t.Checks, f.Check)
	}
	if flow.To != s.cfg.Self.Overlay {
		switch r, err := s.cfg.Network.Route(flow.To); {
		case errors.Is(err, errors.ErrUnsupported):
		case err != nil:
			t.Checks = append(t.Checks, checkNoRoute)
		default:
			neighbours, _ := s.cfg.Network.Neighbours(s.cfg.Host.Facts()) // without them the host is not known to be absent
			t.Absent = slices.Contains(neighbours, hostnet.Neighbour{Addr: s.cfg.Map.ToLAN(flow.To), Interface: r.Interface, Failed: true})
			t.NextHop = s.nextHopFor(flow.To, r)
		}
		t.Blocked = len(t.Checks) > 0
	}
	t.Checks = slices.Compact(t.Checks)
	if !s.cfg.Registry.SameOrganisation(requester) {
		t = peerapi.Trace{Blocked: t.Blocked}
	}
	resp.Trace = t
	return nil
}

// routesBack reports whether packets for an address go to the site of a gateway.
func (s *Service) routesBack(to *record.Record, addr netip.Addr) bool {
	id, routed := s.cfg.Reconciler.PeerFor(addr)
	if r, ok := s.cfg.Registry.Get(id); !routed || !ok || !peers.SameSite(r.Chain, to.Chain) {
		return false
	}
	r, err := s.cfg.Network.Route(addr)
	return errors.Is(err, errors.ErrUnsupported) || err == nil && r.Interface == s.cfg.Interface
}

// isGranted reports whether a gateway may send from an address.
func isGranted(r *record.Record, addr netip.Addr) bool {
	return addr == r.Overlay || slices.ContainsFunc(r.Chain.Certificate.Prefixes(), func(p netip.Prefix) bool { return p.Contains(addr) })
}

// announces returns the longest prefix of a gateway that contains an address, or the zero value.
func announces(r *record.Record, addr netip.Addr) (longest netip.Prefix) {
	if addr == r.Overlay {
		return netip.PrefixFrom(addr, addr.BitLen())
	}
	for _, route := range r.Routes {
		if route.Prefix.Contains(addr) && route.Prefix.Bits() > longest.Bits() {
			longest = route.Prefix
		}
	}
	return longest
}

// announcer returns the member with the longest prefix for an address, this gateway before others; or nil.
func (s *Service) announcer(addr netip.Addr) (best *record.Record) {
	bits := -1
	for _, r := range s.cfg.Registry.Members() {
		if p := announces(r, addr); p.Bits() > bits || p.IsValid() && p.Bits() == bits && r.ID == s.cfg.Self.ID {
			best, bits = r, p.Bits()
		}
	}
	return best
}

// peerFor returns the peer to which an address is routed. The default route to an exit node does not take this site's networks.
func (s *Service) peerFor(addr netip.Addr) (trust.GatewayID, bool) {
	id, routed := s.cfg.Reconciler.PeerFor(addr)
	if exit := s.cfg.Reconciler.Desired().Exit; !routed && cidr.CoveredBy(cidr.Host(addr), exit.Prefixes) && s.cfg.Reconciler.Site().UsesExit(addr) {
		id, routed = exit.Peer, true
	}
	if r, ok := s.cfg.Registry.Get(id); routed && ok && announces(r, addr).Bits() <= 0 && s.inLAN(s.cfg.Map.ToLAN(addr)) {
		return trust.GatewayID{}, false
	}
	return id, routed
}

// own returns what isGranted needs of this gateway's record.
func (s *Service) own() *record.Record {
	return &record.Record{Chain: s.cfg.Self.Chain(), Overlay: s.cfg.Self.Overlay}
}
