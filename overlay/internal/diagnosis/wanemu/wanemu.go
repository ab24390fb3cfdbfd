// Package wanemu adds delay, loss, rate limits and MTU limits to what a gateway sends (docs/testbed/planet.md). It decides
// which peers may request an impairment and which traffic it matches; package impair shapes the packets.
//
// An impairment is one such setting. It has a destination, To, and the properties of the emulated link (planet.Link).
// The destination is a site, a prefix, or Everywhere. For example, an impairment can delay all traffic to the site
// "berlin" by 80 ms. A gateway has at most one impairment for each destination, and every impairment expires.
//
// The operator's gateway sends a request to each gateway that is to apply impairments ([Service.Impair]). Such a gateway
// accepts a peer's changes only if its configuration allows the peer's organisation ([Service.HandleImpair]).
package wanemu

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/impair"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/reconcile"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
	"github.com/planetmesh/planetmesh/planet"
)

// OuterHeaders is the size of the IPv4 and UDP headers. A planet.Link includes them in its MTU, also on IPv6 paths.
const OuterHeaders = 20 + 8

// Config has the dependencies of a Service.
type Config struct {
	Self        *state.Identity
	Report      *telemetry.Reporter
	Registry    peers.Reader
	Revocations record.Revocations
	Port        Port
	Device      wgdev.Device
	API         *peerapi.API
	Reconciler  *reconcile.Reconciler
	Allow       []string // the organisations that may impair this gateway; see overlay.Config.ImpairAllow
	Virtual     bool     // the underlay is simulated in this process
}

// Port is the part of link.Port that diverts probes and gossip to the shaper. Hold(nil) ends the diversion.
type Port interface{ Hold(*link.Holder) }

// Service holds the impairments of this gateway, in memory only. While there are no impairments, no packet passes through
// the shaper. Safe for concurrent use.
type Service struct {
	cfg     Config
	trigger loop.Trigger                  // wakes Run
	shaper  atomic.Pointer[impair.Shaper] // delays and drops the packets; nil without rules

	mu      sync.Mutex      // guards all below; held during a change
	allow   []string        // the organisations that may impair this gateway
	rules   map[string]rule // by Impairment.To
	stopped bool            // Run has ended, so changes are refused
}

// rule is an impairment in effect.
type rule struct {
	meshtypes.Impairment
	by    requester
	until time.Time
}

// requester is the gateway that requested an impairment.
type requester struct {
	gateway, organisation string
	local                 bool        // the requester is this gateway
	chain                 trust.Chain // the certificates of another gateway; their revocation ends the impairment
}

// New returns a Service without impairments.
func New(cfg Config) *Service {
	return &Service{cfg: cfg, trigger: loop.NewTrigger(), allow: slices.Clone(cfg.Allow)}
}

// Trigger reports that routes or peers may have changed.
func (s *Service) Trigger() { s.trigger.Fire() }

// SetAllow replaces the organisations that may impair this gateway. The impairments of all others end.
func (s *Service) SetAllow(organisations []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.allow = slices.Clone(organisations)
	s.Trigger()
}

// Authorize returns nil if the gateway from may impair this gateway. It counts and audits a refusal.
func (s *Service) Authorize(from trust.GatewayID) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, err := s.authorizeLocked(from)
	return err
}

func (s *Service) authorizeLocked(from trust.GatewayID) (requester, error) {
	if from == s.cfg.Self.ID {
		return requester{gateway: s.cfg.Self.Certificate().Gateway, local: true}, nil
	}
	r, ok := s.cfg.Registry.Get(from)
	if !ok {
		return requester{}, peers.ErrUnknownGateway
	}
	by := requester{gateway: r.Chain.Certificate.Gateway, organisation: s.cfg.Registry.OrganisationOf(r), chain: r.Chain}
	if !s.allowsLocked(by) {
		s.cfg.Report.Count("impair.refused")
		s.cfg.Report.Refuse(by.gateway, "it may not impair here")
		return by, fmt.Errorf("not allowed; its meshd.yaml would need: impair: {allow: [%s]}", by.organisation)
	}
	return by, nil
}

// allowsLocked reports whether a requester may impair this gateway.
func (s *Service) allowsLocked(by requester) bool {
	if by.local {
		return true
	}
	allowed := slices.Contains(s.allow, Everywhere) || slices.Contains(s.allow, by.organisation)
	return allowed && !s.cfg.Revocations.Revoked(by.chain)
}

// HandleImpair answers peerapi.OpImpair. It makes all changes of a request or none. Any peer may list impairments.
func (s *Service) HandleImpair(_ context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if req.Impair.Clear || len(req.Impair.Impairments) > 0 {
		if err := s.changeLocked(from, req.Impair); err != nil {
			return err
		}
	}
	if shaper := s.shaper.Load(); shaper != nil {
		counts := shaper.Counts()
		for _, to := range slices.Sorted(maps.Keys(s.rules)) {
			r, c := s.rules[to], counts[to]
			resp.Impairments = append(resp.Impairments, meshtypes.ImpairmentStatus{
				Impairment: r.Impairment, By: r.by.gateway, Left: time.Until(r.until),
				Packets: c.Packets, Lost: c.Lost, Overflow: c.Overflow,
			})
		}
	}
	return nil
}

// changeLocked authorizes and validates a request of the gateway from, and then applies the request. Without Clear, each
// impairment replaces the rule for its destination. With Clear, each impairment removes the rule for its destination.
// Clear removes all rules if the request has no impairment, or an impairment without a destination.
func (s *Service) changeLocked(from trust.GatewayID, req meshtypes.ImpairRequest) error {
	by, err := s.authorizeLocked(from)
	switch {
	case req.Clear && len(s.rules) == 0: // nothing to clear, so no permission is needed
		return nil
	case s.stopped:
		return loop.ErrClosed
	case err != nil:
		return err
	}
	if err := s.check(req); err != nil {
		return err
	}
	rules := make(map[string]rule)
	if len(req.Impairments) > 0 { // Clear without impairments keeps no rule
		maps.Copy(rules, s.rules)
	}
	for _, i := range req.Impairments {
		i.From = ""
		switch {
		case !req.Clear:
			rules[i.To] = rule{Impairment: i, by: by, until: time.Now().Add(req.For)}
		case i.To == "":
			clear(rules)
		default:
			delete(rules, i.To)
		}
	}
	if len(rules) > MaxImpairments {
		return fmt.Errorf("%d impairments: want %d at most", len(rules), MaxImpairments)
	}
	defer s.Trigger() // Run must learn the new times of expiry
	return s.applyLocked(rules)
}

// applyLocked puts rules into effect, logs the changes, and updates the warning in the status. If the shaper refuses the
// rules, the previous rules stay. Without rules, it closes the shaper.
func (s *Service) applyLocked(rules map[string]rule) (err error) {
	if len(rules) > 0 {
		if err = s.shapeLocked(rules); err != nil {
			rules = s.rules
		}
	}
	if shaper := s.shaper.Load(); shaper != nil && len(rules) == 0 {
		s.cfg.Port.Hold(nil)
		s.shaper.Store(nil)
		err = errors.Join(err, shaper.Close())
	}
	var warning []finding.Finding
	for to, r := range rules {
		warning = []finding.Finding{{ // one warning, however many rules there are
			Cause: "what this gateway sends is impaired on purpose (meshd impair show)", Command: "meshd impair clear",
		}}
		if _, had := s.rules[to]; !had {
			s.cfg.Report.Log.Info("impairment begins", "to", to, "link", r.Link.String(), "peer", r.by.gateway)
		}
	}
	for to := range s.rules {
		if _, stays := rules[to]; !stays {
			s.cfg.Report.Log.Info("impairment ends", "to", to)
		}
	}
	// The results of LimitMTU may have changed.
	if !maps.EqualFunc(rules, s.rules, func(a, b rule) bool { return a.Link.MTU == b.Link.MTU }) {
		s.cfg.Reconciler.Trigger()
	}
	s.rules = rules
	s.cfg.Report.Set(check.Impair, warning...)
	return err
}

// shapeLocked gives the rules to the shaper. If there is no shaper, it first opens a shaper and diverts the port to it.
func (s *Service) shapeLocked(rules map[string]rule) error {
	if s.shaper.Load() == nil {
		shaper, err := impair.Open(s.cfg.Device, s.cfg.Virtual)
		if err != nil {
			return err
		}
		s.shaper.Store(shaper)
		s.cfg.Port.Hold(new(link.Holder(shaper.Hold)))
	}
	return s.shaper.Load().Set(classify(rules, s.cfg.Reconciler.Desired(), s.cfg.Self.Certificate().Site))
}

// classify builds the shaper's plan from the rules, and from the peers and routes in d. The plan assigns destination
// prefixes and peers to classes. A class is one emulated link: there is one for each rule for a prefix, and one for each
// impaired site.
//
// A rule for a prefix wins over the rule for a site, which wins over the rule for Everywhere. The last two never apply to
// the peers of ownSite. The plan also lists routes without a rule, with the zero Class, which is not impaired. Such a
// route may lie within an impaired route, and the longest prefix wins.
func classify(rules map[string]rule, d engine.Desired, ownSite string) impair.Plan {
	plan := impair.Plan{
		Links:    make(map[impair.Class]planet.Link),
		Prefixes: make(map[netip.Prefix]impair.Class),
		Peers:    make(map[trust.GatewayID]impair.Peer),
	}
	var rulePrefixes []netip.Prefix
	for _, r := range rules {
		if p := prefixOf(r.Impairment); p.IsValid() {
			class := impair.Class{Rule: r.To}
			plan.Links[class] = r.Link
			plan.Prefixes[p] = class
			rulePrefixes = append(rulePrefixes, p)
		}
	}
	// addRoute gives a route the class of its peer, unless the prefix of a rule covers the route.
	addRoute := func(p netip.Prefix, peer trust.GatewayID) {
		if p.IsValid() && !cidr.CoveredBy(p, rulePrefixes) {
			plan.Prefixes[p] = plan.Peers[peer].Class
		}
	}
	for _, p := range d.Peers {
		r, ok := rules[p.Site]
		if !ok {
			r, ok = rules[Everywhere]
		}
		if ok && p.Site != ownSite {
			class := impair.Class{Rule: r.To, Site: p.Site}
			plan.Links[class] = r.Link
			plan.Peers[p.ID] = impair.Peer{Class: class, Control: r.Control}
		}
		addRoute(netip.PrefixFrom(p.Overlay, 128), p.ID) // the peer's own IPv6 address in the mesh
	}
	for _, r := range d.Routes {
		addRoute(r.Prefix, r.Peer)
	}
	return plan
}

// LimitMTU returns p, the path to the peer id, with its MTU lowered to the MTU of the peer's impairment. A path whose MTU
// is 0, which means unknown, also gets that MTU. LimitMTU takes no lock of s.
func (s *Service) LimitMTU(id trust.GatewayID, p path.Path) path.Path {
	if shaper := s.shaper.Load(); shaper != nil {
		if limit := shaper.MTU(id) - OuterHeaders; limit > 0 && (p.MTU == 0 || limit < p.MTU) {
			p.MTU = limit
		}
	}
	return p
}

// Run follows route changes, and ends impairments that have expired or whose requester has lost its permission. When ctx
// ends, Run ends all impairments.
func (s *Service) Run(ctx context.Context) error {
	var expiry <-chan time.Time
	for stopped := false; !stopped; {
		select {
		case <-ctx.Done():
			stopped = true
		case <-s.trigger:
		case <-expiry:
		}
		expiry = s.refresh(stopped)
	}
	return nil
}

// refresh applies the rules that are still valid to the current routes; with stopped, no rule is valid. It returns a
// channel that fires when the next rule expires, or nil if there were no rules.
func (s *Service) refresh(stopped bool) (expiry <-chan time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopped = stopped
	if len(s.rules) == 0 {
		return nil
	}
	rules := make(map[string]rule)
	next := MaxDuration
	for to, r := range s.rules {
		if left := time.Until(r.until); left > 0 && !stopped && s.allowsLocked(r.by) {
			rules[to] = r
			next = min(next, left)
		}
	}
	if err := s.applyLocked(rules); err != nil {
		err = errors.Join(err, s.applyLocked(nil))
		s.cfg.Report.Log.Error("cannot update impairments; all are cleared", "err", err)
	}
	return time.After(next)
}
