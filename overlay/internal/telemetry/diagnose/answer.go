package diagnose

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/identity/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
)

// errNotPermitted is the same for every reason, so that it tells nothing.
var errNotPermitted = errors.New("only a flow from the asking gateway to this site that the ACL allows may be traced")

// The values of peerapi.Trace.Checks besides those of blocking.
const (
	checkNoRouteBack = "no-route-back"
	checkNoRoute     = "no-route-to-host"
)

// HandleTrace answers peerapi.OpTrace, about a flow from the requester's own addresses that the ACL allows. It sends no
// packet and returns no text. Another organisation learns only whether the flow stops at this gateway.
func (s *Service) HandleTrace(_ context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	flow := req.Flow
	requester, known := s.cfg.Registry.Get(from)
	own, published := s.cfg.Registry.Get(s.cfg.Self.ID)
	if !known || !published || !isGranted(requester, flow.From) || !announces(own, flow.To).IsValid() || !s.cfg.ACL.Permits(requester, flow) {
		s.cfg.Report.Count("api.refused")
		return errNotPermitted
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
			t.Absent = slices.Contains(neighbours, hostnet.Neighbour{Addr: flow.To, Interface: r.Interface, Failed: true})
			t.NextHop = s.nextHopFor(flow.To, r)
			if len(t.Checks) == 0 && len(s.rulesIntoLAN(flow.From, flow.To, flow.Port, r)) > 0 {
				t.Checks = append(t.Checks, checkFirewallRule)
			}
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
