// Package connsync copies conntrack entries between the gateways of one site, so that the ACL of a standby knows who
// opened the connections that began through the active gateway (docs/policy.md). It also keeps the outbound
// connections across a reboot.
//
// Each gateway polls the other gateways of its site for their flows (Run), and adds the flows to its own conntrack table.
// One such poll is a sync, and an entry that a sync has added is a copy. HandleFlows is the answering side.
//
// # Terms
//
//	TERM           MEANING
//	flow           a TCP or UDP conntrack entry; From is the side that opened the connection
//	unreplied      an entry that has seen packets in one direction at most, such as the copy of a TCP flow
package connsync

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

const (
	// interval is the pause between two syncs. The pause grows to pauseFactor times the duration of the last sync, up to
	// maxInterval, which bounds the CPU time for a large conntrack table.
	interval    = time.Second
	pauseFactor = 10
	maxInterval = 10 * time.Second
	// slowRounds is how many syncs in a row must be slow or fail before the pause grows. A single sync is slow or fails
	// at any restart or change of path.
	slowRounds = 3
	// startRounds is the number of answered syncs after its start in which a gateway also asks for the other gateways'
	// copies. After a reboot, those copies are all that is left of the gateway's idle connections. If the gateways always
	// copied each other's copies, closed connections would come back. One sync is too few, because a flow is copied only
	// once there is a route to its other site, and those routes may come later.
	startRounds = 30
	// maxFlows is how many flows fit into peerapi.MaxResponse with the longest addresses. If there are more flows, each
	// answer has a random sample.
	maxFlows = 6000
	// A copy is not deleted when its connection ends. It lasts copyTimeout while the other gateway can renew it, and
	// maxTimeout after a failover or a start, when it may be the only entry of an idle connection.
	copyTimeout = 5 * time.Minute
	maxTimeout  = time.Hour

	// handoverTimeout bounds how long a planned failover waits for the last sync.
	handoverTimeout = time.Second

	// fileFlows has the outbound TCP connections while the gateway is stopped.
	fileFlows = "flows"

	lastSyncFailed = "the last conntrack sync has failed; the newest connections may be reset"
)

var errOtherSite = errors.New("flows are given only to gateways of this site")

// Table is router.Conntrack.
type Table interface {
	Denies() bool // the ACL has a deny rule
	Flows(each func(hostnet.Flow)) error
	Add([]hostnet.Flow) error
	Revise([]netip.Prefix, func(hostnet.Connection) hostnet.Revision) (int, error)
}

// Routes is the part of reconcile.Reconciler that knows the addresses of other sites and of attached peers.
type Routes interface {
	Routed(netip.Addr) bool
	Site() *site.Model
}

// Config has the dependencies of a Service.
type Config struct {
	Self        *state.Identity
	Report      *telemetry.Reporter
	Registry    Registry
	Revocations record.Revocations
	Peers       *peers.Table
	API         *peerapi.API
	Routes      Routes
	Map         meshtypes.PrefixMap
	Table       Table // nil: the ACL does not use conntrack on this gateway
}

// Service requests flows from the other gateways of the site, and answers their requests. Safe for concurrent use.
type Service struct {
	cfg     Config
	changed loop.Trigger  // makes Run sync at once
	listing chan struct{} // a semaphore: only one HandleFlows lists the table at a time

	syncing sync.Mutex // guards the fields below; held during a sync
	answers int        // syncs in this run that got an answer
	sources int        // gateways that answered the last sync
}

// New returns a Service.
func New(cfg Config) *Service {
	return &Service{cfg: cfg, changed: loop.NewTrigger(), listing: make(chan struct{}, 1)}
}

// RecordAccepted starts a sync at once if a new record, a gateway's signed announcement, comes from another gateway of
// the site. The record may say that the other gateway is drained.
func (s *Service) RecordAccepted(r *record.Record) {
	if s.cfg.Table != nil && s.sharesLAN(r) {
		s.changed.Fire()
	}
}

// RoutesChanged starts a sync at once, because this gateway may be about to become active.
func (s *Service) RoutesChanged() { s.changed.Fire() }

// wait returns after a pause or a change of the site. It returns false if ctx ends.
func (s *Service) wait(ctx context.Context, pause time.Duration) bool {
	pause = loop.Coarse(pause)
	if alone := !slices.ContainsFunc(s.cfg.Registry.All(), s.sharesLAN); alone {
		pause = loop.Aligned(maxInterval)
	}
	select {
	case <-ctx.Done():
	case <-s.changed:
	case <-time.After(pause):
	}
	return ctx.Err() == nil
}

// Run copies the flows of the other gateways of this site until ctx ends. It does so also without an ACL, because the
// first deny rule may come after a failover. Run restores the stored connections first, and stores the connections at the end.
func (s *Service) Run(ctx context.Context) error {
	if s.cfg.Table == nil {
		<-ctx.Done()
		return nil
	}
	if err := s.restore(); err != nil {
		s.cfg.Report.Log.Warn("connections of the last run are not restored", "err", err)
	}
	// The shortest of the last slowRounds pauses applies, so that a single slow sync does not delay the next sync.
	pauses := slices.Repeat([]time.Duration{interval}, slowRounds)
	for s.wait(ctx, slices.Min(pauses)) {
		began := time.Now()
		often, err := s.syncOnce(ctx)
		err = errors.Join(err, s.loosenMapped())
		s.cfg.Report.WarnIf(check.ConntrackSync, "connections through the gateways of this site may stall after a failover", err)
		pause := min(max(interval, pauseFactor*time.Since(began)), maxInterval)
		if !often {
			pause = maxInterval
		}
		pauses = append(pauses[1:], pause)
	}
	if err := s.store(); err != nil {
		s.cfg.Report.Log.Info("connections are not stored for the next run", "err", err)
	}
	return nil
}

// store writes the outbound TCP connections to disk. Without a conntrack entry, the ACL takes a connection for inbound.
func (s *Service) store() error {
	if !s.cfg.Table.Denies() {
		return nil
	}
	var flows []peerapi.TrackedFlow
	granted := s.cfg.Self.Granted()
	err := s.cfg.Table.Flows(func(f hostnet.Flow) {
		if f.TCP && s.needed(f, granted) && s.between(s.cfg.Map.ToMesh(f.From.Addr()), f.To.Addr(), granted) {
			flows = append(flows, tracked(f))
		}
	})
	if err != nil || len(flows) == 0 {
		return err
	}
	return state.SaveJSON(s.cfg.Self.Store, fileFlows, flows)
}

// restore adds the connections that store has written to the conntrack table, and deletes the file.
func (s *Service) restore() error {
	var stored []peerapi.TrackedFlow
	if err := state.LoadJSON(s.cfg.Self.Store, fileFlows, &stored); err != nil || len(stored) == 0 {
		return err
	}
	flows := make([]hostnet.Flow, len(stored))
	for i, f := range stored {
		flows[i] = s.entryFor(f, maxTimeout)
	}
	return errors.Join(s.cfg.Table.Add(flows), s.cfg.Self.Store.Delete(fileFlows))
}

// HandOver has the other gateways of the site copy the flows once more, before this gateway stops or is drained.
// Without an entry, their ACL and their SNAT mode would take the replies of a new outbound connection for an inbound connection.
func (s *Service) HandOver(ctx context.Context) {
	if s.cfg.Table == nil {
		return
	}
	others := s.partners()
	for i, result := range s.cfg.API.AskAll(ctx, handoverTimeout, others, peerapi.Same(peerapi.Request{Op: peerapi.OpFlows, Stopping: true})) {
		if result.Err != nil {
			s.cfg.Report.Log.Warn(lastSyncFailed, "peer", others[i].Chain.Certificate.Gateway, "err", result.Err)
		}
	}
}

// TakeOver is the reverse of HandOver: this gateway copies the flows of the others, before it becomes active again.
func (s *Service) TakeOver(ctx context.Context) {
	if s.cfg.Table == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, handoverTimeout)
	defer cancel()
	if _, err := s.syncOnce(ctx); err != nil {
		s.cfg.Report.Log.Warn(lastSyncFailed, "err", err)
	}
}

// partners returns the live gateways with which this gateway exchanges flows. Over a metered uplink, flows are exchanged
// only while the ACL has a deny rule.
func (s *Service) partners() []*record.Record {
	return slices.DeleteFunc(s.cfg.Registry.All(), func(r *record.Record) bool {
		if !s.sharesLAN(r) || !s.cfg.Peers.Alive(r.ID) {
			return true
		}
		return s.cfg.Registry.Metered(r.ID) && !s.cfg.Table.Denies()
	})
}

// syncOnce asks each partner for its flows, and adds them to the conntrack table.
//
// often says whether the next sync should follow soon. It is false if there are partners and none answers,
// or if the requests cross a metered uplink.
func (s *Service) syncOnce(ctx context.Context) (often bool, err error) {
	s.syncing.Lock()
	defer s.syncing.Unlock()
	others := s.partners()
	granted := s.cfg.Self.Granted()
	starting := s.answers < startRounds
	timeout := copyTimeout
	if starting {
		timeout = maxTimeout
	}
	sources := 0
	var flows []hostnet.Flow
	request := peerapi.Request{Op: peerapi.OpFlows, Copies: starting}
	for _, result := range s.cfg.API.AskAll(ctx, peerapi.Timeout, others, peerapi.Same(request)) {
		if result.Err == nil {
			sources++
		}
		for _, f := range result.Response.Flows[:min(len(result.Response.Flows), maxFlows)] {
			if flow := s.entryFor(f, timeout); s.needed(flow, granted) {
				flows = append(flows, flow)
			}
		}
	}
	if sources > 0 {
		s.answers++
	}
	if sources < s.sources {
		// A gateway has stopped answering, so nothing renews the copies of its flows. The TCP copies, which are unreplied
		// entries, are added again with maxTimeout.
		err = s.cfg.Table.Flows(func(f hostnet.Flow) {
			if f.TCP && f.Unreplied && s.needed(f, granted) {
				f.Timeout = maxTimeout
				flows = append(flows, f)
			}
		})
	}
	s.sources = sources
	noneAnswers := sources == 0 && len(others) > 0
	isMetered := func(r *record.Record) bool { return s.cfg.Registry.Metered(r.ID) }
	often = !noneAnswers && !slices.ContainsFunc(others, isMetered)
	if len(flows) == 0 {
		return often, err
	}
	return often, errors.Join(err, s.cfg.Table.Add(flows))
}

// sharesLAN reports whether r belongs to another current gateway of this site whose grant overlaps this gateway's grant.
// Either gateway may then be the router of that network.
func (s *Service) sharesLAN(r *record.Record) bool {
	self := site.Member{Placement: site.Placement{Site: site.Of(s.cfg.Self.Chain())}, Granted: s.cfg.Self.Granted()}
	return r.ID != s.cfg.Self.ID && !r.Left && self.IsRedundantWith(site.MemberOf(r)) && !s.cfg.Revocations.Revoked(r.Chain)
}

// loosenMapped turns conntrack's check of TCP sequence numbers off for the connections that Config.Map translates, if
// the site has another gateway. That gateway may forward a connection for a while. When the connection returns to this
// gateway, its segments are outside the window that conntrack knows, and would not be translated.
func (s *Service) loosenMapped() error {
	if len(s.cfg.Map) == 0 || !slices.ContainsFunc(s.cfg.Registry.All(), s.sharesLAN) {
		return nil
	}
	_, err := s.cfg.Table.Revise(s.cfg.Self.Granted(), func(c hostnet.Connection) hostnet.Revision {
		sourceMapped := c.From != c.NATFrom && s.cfg.Map.ToMesh(c.From) == c.NATFrom
		destinationMapped := c.To != c.NATTo && s.cfg.Map.ToLAN(c.To) == c.NATTo
		mapped := sourceMapped || destinationMapped
		if mapped && policy.Protocol(c.Protocol) == policy.TCP {
			return hostnet.Loosen
		}
		return hostnet.Keep
	})
	return err
}

// HandleFlows answers peerapi.OpFlows with the flows that the requesting gateway needs. A request with Stopping comes
// from HandOver, and makes this gateway sync instead.
func (s *Service) HandleFlows(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	r, known := s.cfg.Registry.Get(from)
	if !known || !s.sharesLAN(r) {
		s.cfg.Report.Count("api.refused")
		return errOtherSite
	}
	if s.cfg.Table == nil {
		return nil
	}
	if req.Stopping {
		_, err := s.syncOnce(ctx)
		return err
	}
	select {
	case s.listing <- struct{}{}:
		defer func() { <-s.listing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	return s.listFlows(r.Chain.Certificate.Prefixes(), req.Copies, resp)
}

// listFlows fills resp.Flows with up to maxFlows flows for a gateway with the given grants. Flows that have seen a reply
// come first. The unreplied entries, which include this gateway's copies, get the room that is left. Without withCopies,
// the only unreplied entries that are listed are those of inbound UDP flows.
func (s *Service) listFlows(granted []netip.Prefix, withCopies bool, resp *peerapi.Response) error {
	var unreplied []peerapi.TrackedFlow
	seen := 0 // the number of needed flows that have seen a reply
	err := s.cfg.Table.Flows(func(f hostnet.Flow) {
		f = s.asForwarded(f)
		if !s.needed(f, granted) {
			return
		}
		switch {
		case f.Unreplied:
			// The other gateway may have forwarded the replies to an inbound flow. With UDP, only this entry tells that
			// gateway that the flow is inbound.
			inboundUDP := !f.TCP && !cidr.CoveredBy(cidr.Host(s.cfg.Map.ToMesh(f.From.Addr())), granted)
			wanted := withCopies || inboundUDP
			if wanted && len(unreplied) < maxFlows {
				unreplied = append(unreplied, tracked(f))
			}
		case seen < maxFlows:
			seen++
			resp.Flows = append(resp.Flows, tracked(f))
		default: // reservoir sampling, so that successive answers cover all flows
			s.cfg.Report.Count("connsync.overflow")
			seen++
			if i := rand.IntN(seen); i < maxFlows {
				resp.Flows[i] = tracked(f)
			}
		}
	})
	room := maxFlows - len(resp.Flows)
	resp.Flows = append(resp.Flows, unreplied[:min(len(unreplied), room)]...)
	return err
}
