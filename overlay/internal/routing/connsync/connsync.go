// Package connsync copies conntrack entries between the gateways of one site, so that the ACL of a standby knows who
// opened the connections that began through the active gateway (docs/policy.md).
package connsync

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/identity/state"
	"github.com/planetmesh/planetmesh/overlay/internal/identity/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/netmap"
	"github.com/planetmesh/planetmesh/overlay/internal/telemetry"
)

const (
	// interval is the pause between two copies. It grows to share times the duration of the last one, up to
	// maxInterval, which bounds the CPU time for a large conntrack table.
	interval    = time.Second
	share       = 10
	maxInterval = 10 * time.Second
	// slowRounds is how many copies in a row must be slow or fail for that. A single one does at any restart or change of path.
	slowRounds = 3
	// startRounds is for how many answers after its start a gateway also asks for the other's copies, which after a
	// reboot are all that is left of its idle connections. Doing so for ever would bring closed connections back.
	// One answer is too few, because the routes to other sites may come later.
	startRounds = 30
	// maxFlows fit into peerapi.MaxResponse with the longest addresses.
	maxFlows = 6000
	// maxTimeout bounds the life of a copy, which is not deleted when its connection ends.
	maxTimeout = time.Hour
)

var errOtherSite = errors.New("flows are given only to gateways of this site")

// Table is hostnet.Conntrack.
type Table interface {
	Flows(each func(hostnet.Flow)) error
	Add([]hostnet.Flow) error
	Revise([]netip.Prefix, func(hostnet.Connection) hostnet.Revision) (int, error)
}

// Routes is the part of reconcile.Reconciler that knows the addresses of other sites.
type Routes interface {
	PeerFor(netip.Addr) (trust.GatewayID, bool)
}

// Config has the dependencies of a Service.
type Config struct {
	Self     *state.Identity
	Report   *telemetry.Reporter
	Registry *peers.Registry
	Peers    *peers.Table
	API      *peerapi.API
	Routes   Routes
	Map      netmap.Table
	Table    Table // nil: the ACL does not use conntrack on this gateway
}

// Service is both sides of the copy. Safe for concurrent use.
type Service struct {
	cfg     Config
	listing chan struct{} // holds one token: its holder lists the table for a peer
	answers int           // copies in this run that got an answer; only Run uses it
}

// New returns a Service.
func New(cfg Config) *Service { return &Service{cfg: cfg, listing: make(chan struct{}, 1)} }

// Run copies the flows of the other gateways of this site while the ACL denies anything, until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	if s.cfg.Table == nil {
		<-ctx.Done()
		return nil
	}
	for pauses := slices.Repeat([]time.Duration{interval}, slowRounds); loop.Sleep(ctx, slices.Min(pauses)); {
		began := time.Now()
		often, err := s.copy(ctx)
		s.cfg.Report.WarnIf("conntrack sync", "connections through the gateways of this site may stall after a failover", errors.Join(err, s.loosenMapped()))
		pause := min(max(interval, share*time.Since(began)), maxInterval)
		if !often {
			pause = maxInterval
		}
		pauses = append(pauses[1:], pause)
	}
	return nil
}

// copy asks each gateway once. often is false if there are some and none answers, as with earlier releases, or if
// the requests cross a metered uplink.
func (s *Service) copy(ctx context.Context) (often bool, err error) {
	if !(policy.Filter{Rules: s.cfg.Registry.Rules()}).Denies() {
		return true, nil
	}
	others := slices.DeleteFunc(s.cfg.Registry.All(), func(r *record.Record) bool { return !s.sharesLAN(r) || !s.cfg.Peers.Alive(r.ID) })
	answered := false
	granted := s.cfg.Self.Granted()
	var flows []hostnet.Flow
	for _, result := range s.cfg.API.AskAll(ctx, peerapi.Timeout, others, peerapi.Same(peerapi.Request{Op: peerapi.OpFlows, Copies: s.answers < startRounds})) {
		answered = answered || result.Err == nil
		for _, f := range result.Response.Flows[:min(len(result.Response.Flows), maxFlows)] {
			if flow := s.entryFor(f, granted); s.needed(flow, granted) {
				flows = append(flows, flow)
			}
		}
	}
	if answered {
		s.answers++
	}
	often = (answered || len(others) == 0) && !slices.ContainsFunc(others, func(r *record.Record) bool { return s.cfg.Registry.Metered(r.ID) })
	if len(flows) == 0 {
		return often, nil
	}
	return often, s.cfg.Table.Add(flows)
}

// entryFor returns the local copy of a flow. That of an inbound connection admits nothing: each segment meets the rules.
func (s *Service) entryFor(f peerapi.TrackedFlow, local []netip.Prefix) hostnet.Flow {
	flow := hostnet.Flow{From: f.From, To: f.To, TCP: f.TCP, Timeout: min(time.Duration(f.Seconds)*time.Second, maxTimeout)}
	if mapped := s.cfg.Map.ToMesh(f.From.Addr()); mapped != f.From.Addr() {
		flow.NATFrom = mapped
	}
	if mapped := s.cfg.Map.ToLAN(f.To.Addr()); mapped != f.To.Addr() {
		flow.NATTo = mapped
	}
	flow.Recheck = !s.between(cmp.Or(flow.NATFrom, f.From.Addr()), f.To.Addr(), local)
	return flow
}

// sharesLAN reports whether r is that of another gateway of this site with a prefix in common.
func (s *Service) sharesLAN(r *record.Record) bool {
	if r.ID == s.cfg.Self.ID || r.Left || !peers.SameSite(r.Chain, s.cfg.Self.Chain()) || s.cfg.Registry.Revoked(r.Chain) {
		return false
	}
	granted := s.cfg.Self.Granted()
	return slices.ContainsFunc(r.Chain.Certificate.Prefixes(), func(p netip.Prefix) bool { return slices.ContainsFunc(granted, p.Overlaps) })
}

// loosenMapped turns the check of sequence numbers off for mapped connections, if another gateway may forward them
// for a while. When they come back they are outside of the window that conntrack knows, and would not be translated.
func (s *Service) loosenMapped() error {
	if len(s.cfg.Map) == 0 || !slices.ContainsFunc(s.cfg.Registry.All(), s.sharesLAN) {
		return nil
	}
	_, err := s.cfg.Table.Revise(s.cfg.Self.Granted(), func(c hostnet.Connection) hostnet.Revision {
		mapped := c.From != c.NATFrom && s.cfg.Map.ToMesh(c.From) == c.NATFrom || c.To != c.NATTo && s.cfg.Map.ToLAN(c.To) == c.NATTo
		if mapped && policy.Protocol(c.Protocol) == policy.TCP {
			return hostnet.Loosen
		}
		return hostnet.Keep
	})
	return err
}

// needed reports whether a flow is between the local prefixes and another site, without other NAT than Config.Map, and
// the ACL would take the wrong end for its client without a conntrack entry.
func (s *Service) needed(f hostnet.Flow, local []netip.Prefix) bool {
	from, to := s.cfg.Map.ToMesh(f.From.Addr()), f.To.Addr()
	if f.Timeout < time.Second || from.Is4() != to.Is4() || from != cmp.Or(f.NATFrom, f.From.Addr()) || s.cfg.Map.ToLAN(to) != cmp.Or(f.NATTo, to) {
		return false
	}
	switch {
	case s.between(from, to, local):
		return !f.Recheck && (!f.TCP || !policy.IsClient(f.From.Port(), f.To.Port()))
	case s.between(to, from, local):
		beganWithReply := f.Midstream && !f.Recheck && policy.IsClient(f.To.Port(), f.From.Port())
		return f.TCP && f.From.Port() < policy.EphemeralPorts && !beganWithReply
	}
	return false
}

// between reports whether near is in the local prefixes and this gateway routes far into the mesh.
func (s *Service) between(near, far netip.Addr, local []netip.Prefix) bool {
	if !cidr.CoveredBy(cidr.Host(near), local) {
		return false
	}
	_, routed := s.cfg.Routes.PeerFor(far)
	return routed
}

// HandleFlows implements peerapi.OpFlows.
func (s *Service) HandleFlows(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	r, known := s.cfg.Registry.Get(from)
	if !known || !s.sharesLAN(r) {
		s.cfg.Report.Count("api.refused")
		return errOtherSite
	}
	if s.cfg.Table == nil {
		return nil
	}
	select {
	case s.listing <- struct{}{}:
		defer func() { <-s.listing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	granted := r.Chain.Certificate.Prefixes()
	var copies []peerapi.TrackedFlow // they get the room that is left
	err := s.cfg.Table.Flows(func(f hostnet.Flow) {
		switch tracked := (peerapi.TrackedFlow{From: f.From, To: f.To, TCP: f.TCP, Seconds: uint32(f.Timeout / time.Second)}); {
		case !s.needed(f, granted):
		case f.Unreplied && !f.Recheck:
			if req.Copies && len(copies) < maxFlows {
				copies = append(copies, tracked)
			}
		case len(resp.Flows) == maxFlows:
			s.cfg.Report.Count("connsync.overflow")
		default:
			resp.Flows = append(resp.Flows, tracked)
		}
	})
	resp.Flows = append(resp.Flows, copies[:min(len(copies), maxFlows-len(resp.Flows))]...)
	return err
}
