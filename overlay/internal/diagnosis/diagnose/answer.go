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
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// This file has the far gateway's part of a trace. The requester starts an observation with OpObserve, sends its test
// packets, and fetches the result with OpObserved. A requester without such an observation sends OpTrace instead.
//
// A trace must not reveal more than the requester may know. A requester may ask only about a flow that it is allowed to
// send to this gateway. A requester of another organisation learns only whether the flow stops at this gateway.

var (
	// errNotPermitted is the same for every reason, so that the requester does not learn the reason.
	errNotPermitted = errors.New("only a flow from the asking gateway to this site that the ACL allows may be traced")
	errTooOften     = errors.New("too many flows were traced; try again in ten seconds")
	errNotObserving = errors.New("this gateway does not observe that flow")
)

// These checks say that this gateway lacks a route to the source or to the destination of a flow. They appear in
// peerapi.Trace.Checks, as do the blockingChecks, whose warnings mean that a gateway may fail to forward.
const (
	checkNoRouteBack = "no-route-back"
	checkNoRoute     = "no-route-to-host"
)

// watchLimit ends an observation whose result the requester does not fetch.
const watchLimit = 10 * time.Second

// watches are the observations that this gateway runs for peers. An observation lasts at most watchLimit, so the rate
// limits bound their number to 18 for this organisation and 4 for all other organisations.
type watches struct {
	own, others *rate.Limiter // for requesters of this organisation, and of other organisations

	mu      sync.Mutex // guards running
	running map[watchKey]*watch
}

type watchKey struct {
	requester trust.GatewayID
	token     uint32 // the random number that the test packets carry
}

// watch is one running observation for a peer.
type watch struct {
	*crossing
	observer Observer
	expiry   *time.Timer // ends the observation after watchLimit
}

func newWatches() *watches {
	return &watches{own: rate.NewLimiter(1, 8), others: rate.NewLimiter(0.1, 3), running: make(map[watchKey]*watch)}
}

// take removes and returns a running observation, or returns nil. The caller must finish its observer.
func (w *watches) take(key watchKey) *watch {
	w.mu.Lock()
	defer w.mu.Unlock()
	found := w.running[key]
	delete(w.running, key)
	if found != nil {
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

// authorize returns the record of the gateway id if that gateway may learn about a flow. The flow must come from an
// address that is granted to that gateway, must go to this gateway's addresses or through its exit, and must be allowed
// by the ACL. authorize counts a refusal.
func (s *Service) authorize(id trust.GatewayID, flow meshtypes.Flow) (*record.Record, error) {
	requester, known := s.cfg.Registry.Get(id)
	own, published := s.cfg.Registry.Get(s.cfg.Self.ID)
	permitted := known && published &&
		isGranted(requester, flow.From) && s.forwardsTo(own, flow.To) && s.cfg.ACL.Permits(requester, flow)
	if !permitted {
		s.cfg.Report.Count("api.refused")
		return nil, errNotPermitted
	}
	return requester, nil
}

// forwardsTo reports whether this gateway announces an address, or is an exit for that address.
func (s *Service) forwardsTo(own *record.Record, addr netip.Addr) bool {
	return announcedPrefix(own, addr).IsValid() || s.exitsTo(addr)
}

// exitsTo reports whether this gateway is an exit for an address: an internet address that no member announces.
func (s *Service) exitsTo(addr netip.Addr) bool {
	return s.cfg.Reconciler.Site().Self.Exit.Has(cidr.Host(addr)) && site.IsInternet(addr) && s.announcer(addr) == nil
}

// HandleObserve answers peerapi.OpObserve: it starts to observe a flow, and returns the token that the test packets must
// carry. This gateway chooses the token, so that the requester can select no packets but those which it sends itself.
func (s *Service) HandleObserve(_ context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	requester, err := s.authorize(from, req.Flow)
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
	w := &watch{crossing: s.newCrossing(req.Flow, key.token)}
	w.in = s.cfg.Interface // the flow arrives through the tunnel
	if w.observer, err = s.cfg.Network.Observe(w.config); err != nil {
		s.cfg.Report.Log.Debug("cannot observe a flow", "peer", nameOf(requester), "err", err)
		return errNotObserving
	}
	s.watches.mu.Lock()
	defer s.watches.mu.Unlock()
	s.watches.running[key] = w
	resp.Trace.Token = key.token
	w.expiry = time.AfterFunc(watchLimit, func() {
		if s.watches.take(key) != nil {
			w.observer.Finish()
		}
	})
	return nil
}

// HandleObserved answers peerapi.OpObserved: it ends an observation and returns the findings. Another organisation
// learns only whether the flow stops at this gateway, and this gateway sends no test packet for such a requester.
func (s *Service) HandleObserved(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	w := s.watches.take(watchKey{from, req.Token})
	if w == nil {
		s.cfg.Report.Count("api.refused")
		return errNotObserving
	}
	w.Observation = w.observer.Finish()
	requester, err := s.authorize(from, w.flow)
	if err != nil {
		return err
	}
	t := peerapi.Trace{Arrived: w.Fates[flowtrace.Request].In != "", Replied: w.Fates[flowtrace.Reply].Out == s.cfg.Interface}

	// Find where the requests stop at this gateway. If they pass, find where the replies stop.
	findings := w.requestFindings()
	if !slices.ContainsFunc(findings, isWarning) {
		for _, f := range w.replyFindings() {
			// If this gateway saw a reply and did not route it, look for another machine that gets the replies.
			// A gateway that is the LAN's bridge also sees replies to another machine, and does not route them.
			if w.Fates[flowtrace.Reply].Routed == "" && s.cfg.Registry.SameOrganisation(requester) {
				f = s.withKnownCause(ctx, f, s.cfg.Map.ToLAN(w.flow.To), w.out)
			}
			findings = append(findings, f)
		}
	}
	t.Blocked = slices.ContainsFunc(findings, func(f finding.Finding) bool { return isWarning(f) && isAboutGateway(f) })
	// No reply has entered the tunnel. Check that a reply would be routed to the requester's site.
	if !t.Blocked && !t.Replied && !s.routesBack(requester, w.flow.From) {
		t.Blocked = true
		t.Checks = []string{checkNoRouteBack}
	}
	if !s.cfg.Registry.SameOrganisation(requester) {
		resp.Trace = peerapi.Trace{Blocked: t.Blocked}
		return nil
	}

	// If nothing is wrong at this gateway, test the destination host.
	if !t.Blocked && !slices.ContainsFunc(findings, isWarning) {
		mayPing := s.cfg.ACL.Permits(requester, meshtypes.Flow{From: w.flow.From, To: w.flow.To, Protocol: "icmp"})
		findings = append(findings, w.examineServer(ctx, mayPing)...)
	}
	for _, f := range findings {
		t.Findings = append(t.Findings, peerapi.Observed{Check: f.Check, Note: f.Note, Cause: f.Cause})
	}
	// With the next hop, the requester can print the routes that the destination host needs. w.out is the interface
	// towards the destination, or "" if the destination is this gateway.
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
	requester, err := s.authorize(from, flow)
	if err != nil {
		return err
	}
	var t peerapi.Trace
	if !s.routesBack(requester, flow.From) {
		t.Checks = append(t.Checks, checkNoRouteBack)
	}
	t.Blocked = len(t.Checks) > 0
	// Always report the warnings about forwarding. They count for Blocked only below, for a flow that this gateway must
	// forward: a flow to the overlay address is not forwarded.
	for _, f := range s.warnings(blockingChecks) {
		t.Checks = append(t.Checks, f.Check.String())
	}
	if flow.To != s.cfg.Self.Overlay {
		switch r, err := s.cfg.Network.Route(flow.To); {
		case errors.Is(err, errors.ErrUnsupported): // this gateway has no TUN device, and so no routes to check
		case err != nil:
			t.Checks = append(t.Checks, checkNoRoute)
		default:
			neighbours, _ := s.cfg.Network.Neighbours(s.cfg.Host.Facts()) // after an error, the host does not count as absent
			unresolved := hostnet.Neighbour{Addr: s.cfg.Map.ToLAN(flow.To), Interface: r.Interface, Failed: true}
			t.Absent = slices.Contains(neighbours, unresolved)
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

// routesBack reports whether this gateway sends the packets for addr through the tunnel to the site of the gateway to.
func (s *Service) routesBack(to *record.Record, addr netip.Addr) bool {
	id, routed := s.cfg.Reconciler.PeerFor(addr)
	if r, ok := s.cfg.Registry.Get(id); !routed || !ok || !peers.SameSite(r.Chain, to.Chain) {
		return false
	}
	r, err := s.cfg.Network.Route(addr)
	if errors.Is(err, errors.ErrUnsupported) { // without a TUN device, no route of the host can interfere
		return true
	}
	return err == nil && r.Interface == s.cfg.Interface
}
