package overlay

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

	"github.com/planetmesh/planetmesh/overlay/internal/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/impair"
	"github.com/planetmesh/planetmesh/overlay/internal/link"
	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/planet"
)

const opImpair = "impair"

// impairer keeps the impairments of this gateway, in memory alone. Without any, no packet meets it.
type impairer struct {
	*board
	registry *registry
	control  *control
	port     *link.Port
	virtual  bool          // the network is the program's own
	stale    chan struct{} // capacity 1: routes or ends may have changed
	line     atomic.Pointer[impair.Line]

	mu    sync.Mutex // guards all below; one change at a time
	allow []string
	rules map[string]rule // by To
	ended bool
}

type rule struct {
	Impairment
	by, organisation string
	own              bool // asked for at this gateway
	until            time.Time
}

// askerLocked names a gateway, and says whether it may impair here.
func (m *impairer) askerLocked(from GatewayID) (rule, error) {
	if from == m.registry.self.id {
		return rule{by: m.registry.self.certificate().Gateway, own: true}, nil
	}
	r, ok := m.registry.book.Get(from)
	if !ok {
		return rule{}, ErrUnknownGateway
	}
	who := rule{by: r.Chain.Certificate.Gateway, organisation: m.registry.organisationOf(r)}
	if !m.allowsLocked(who) {
		m.count("impair.refused")
		m.refused(who.by, "it may not impair here")
		return who, fmt.Errorf("not allowed; its meshd.yaml would need: impair: {allow: [%s]}", who.organisation)
	}
	return who, nil
}

func (m *impairer) allowsLocked(r rule) bool {
	return r.own || slices.Contains(m.allow, Everywhere) || slices.Contains(m.allow, r.organisation)
}

func (m *impairer) permits(from GatewayID) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, err := m.askerLocked(from)
	return err
}

// answer makes all changes of a request, or none. Every member may look.
func (m *impairer) answer(_ context.Context, from GatewayID, req apiRequest, resp *apiResponse) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if req.Impair.Clear || len(req.Impair.Impairments) > 0 {
		if err := m.changeLocked(from, req.Impair); err != nil {
			return err
		}
	}
	if line := m.line.Load(); line != nil {
		counts := line.Counts()
		for _, to := range slices.Sorted(maps.Keys(m.rules)) {
			r, c := m.rules[to], counts[to]
			resp.Impairments = append(resp.Impairments, ImpairmentStatus{r.Impairment, r.by, time.Until(r.until), c.Packets, c.Lost, c.Overflow})
		}
	}
	return nil
}

func (m *impairer) changeLocked(from GatewayID, req ImpairRequest) error {
	r, err := m.askerLocked(from)
	switch {
	case req.Clear && len(m.rules) == 0: // is as it is wanted
		return nil
	case m.ended:
		return ErrClosed
	case err != nil:
		return err
	}
	if err := checkSites(m.registry, req); err != nil {
		return err
	}
	rules := make(map[string]rule)
	if len(req.Impairments) > 0 {
		maps.Copy(rules, m.rules)
	}
	for _, i := range req.Impairments {
		switch i.From = ""; {
		case !req.Clear:
			r.Impairment, r.until = i, time.Now().Add(req.For)
			rules[i.To] = r
		case i.To == "":
			clear(rules)
		default:
			delete(rules, i.To)
		}
	}
	if len(rules) > MaxImpairments {
		return fmt.Errorf("%d impairments: want %d at most", len(rules), MaxImpairments)
	}
	defer wake(m.stale)
	return m.setLocked(rules)
}

// checkSites checks a request, and that its sites are in the mesh.
func checkSites(g *registry, req ImpairRequest) error {
	if err := req.check(); err != nil {
		return err
	}
	known := map[string]bool{"": true}
	for _, r := range g.sortedRecords() {
		known[r.Chain.Certificate.Site] = true
	}
	for _, i := range req.Impairments {
		if !known[i.From] {
			return fmt.Errorf("%w from %.64q: want a site of this mesh", ErrImpairment, i.From)
		}
		if !req.Clear && !known[i.To] && i.To != Everywhere && !i.prefix().IsValid() {
			return fmt.Errorf("%w to %.64q: want a site of this mesh, or a prefix", ErrImpairment, i.To)
		}
	}
	return nil
}

// setLocked puts rules into effect.
func (m *impairer) setLocked(rules map[string]rule) (err error) {
	if len(rules) > 0 {
		if err = m.shapeLocked(rules); err != nil {
			rules = m.rules
		}
	}
	if line := m.line.Load(); line != nil && len(rules) == 0 {
		m.port.Hold(nil)
		m.line.Store(nil)
		err = errors.Join(err, line.Close())
	}
	text := ""
	for to, r := range rules {
		text = "what this gateway sends is impaired on purpose: meshd impair show"
		if _, had := m.rules[to]; !had {
			m.log.Info("impairment begins", "to", to, "link", r.Link.String(), "peer", r.by)
		}
	}
	for to := range m.rules {
		if _, stays := rules[to]; !stays {
			m.log.Info("impairment ends", "to", to)
		}
	}
	if !maps.EqualFunc(rules, m.rules, func(a, b rule) bool { return a.Link.MTU == b.Link.MTU }) {
		wake(m.control.dirty)
	}
	m.rules = rules
	m.warn("impair", text)
	return err
}

func (m *impairer) shapeLocked(rules map[string]rule) error {
	if m.line.Load() == nil {
		line, err := impair.Open(m.control.device, m.virtual)
		if err != nil {
			return err
		}
		m.line.Store(line)
		m.port.Hold(new(link.Holder(line.Hold)))
	}
	return m.line.Load().Set(impairPlan(rules, m.control.applied.Load().desired, m.registry.self.certificate().Site))
}

// impairPlan finds the addresses and gateways that rules mean. A route that is not impaired
// stands in it too: it may lie within one that is.
func impairPlan(rules map[string]rule, d engine.Desired, own string) impair.Plan {
	plan := impair.Plan{Links: make(map[impair.Way]planet.Link), Prefixes: make(map[netip.Prefix]impair.Way), Peers: make(map[GatewayID]impair.Peer)}
	var named []netip.Prefix
	for _, r := range rules {
		if p, way := r.prefix(), (impair.Way{Rule: r.To}); p.IsValid() {
			plan.Links[way], plan.Prefixes[p], named = r.Link, way, append(named, p)
		}
	}
	lead := func(p netip.Prefix, peer GatewayID) {
		if p.IsValid() && !coveredBy(p, named) {
			plan.Prefixes[p] = plan.Peers[peer].Way
		}
	}
	for _, p := range d.Peers {
		r, ok := rules[p.Site]
		if !ok {
			r, ok = rules[Everywhere]
		}
		if way := (impair.Way{Rule: r.To, Site: p.Site}); ok && p.Site != own {
			plan.Links[way], plan.Peers[p.ID] = r.Link, impair.Peer{Way: way, Control: r.Control}
		}
		lead(netip.PrefixFrom(p.Overlay, 128), p.ID)
	}
	for _, r := range d.Routes {
		lead(r.Prefix, r.Peer)
	}
	return plan
}

// outerHeaders are those of IPv4 and UDP. A planet has them in its MTU whatever family the path has.
const outerHeaders = 20 + 8

// narrowed makes paths look as narrow as their impairments say.
func (m *impairer) narrowed(measured func(GatewayID) (path.Path, bool)) func(GatewayID) (path.Path, bool) {
	return func(id GatewayID) (path.Path, bool) {
		way, ok := measured(id)
		if line := m.line.Load(); line != nil {
			if mtu := line.MTU(id) - outerHeaders; mtu > 0 && (way.MTU == 0 || mtu < way.MTU) {
				way.MTU = mtu
			}
		}
		return way, ok
	}
}

// run follows the routes, and ends what is over or no longer allowed.
func (m *impairer) run(ctx context.Context) error {
	var end <-chan time.Time
	for over := false; !over; {
		select {
		case <-ctx.Done():
			over = true
		case <-m.stale:
		case <-end:
		}
		end = m.review(over)
	}
	return nil
}

func (m *impairer) review(over bool) (end <-chan time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ended = over; len(m.rules) == 0 {
		return nil
	}
	rules, first := make(map[string]rule), MaxImpairTime
	for to, r := range m.rules {
		if left := time.Until(r.until); left > 0 && !over && m.allowsLocked(r) {
			rules[to], first = r, min(first, left)
		}
	}
	if err := m.setLocked(rules); err != nil {
		m.log.Error("impairments cannot be kept up and end", "err", errors.Join(err, m.setLocked(nil)))
	}
	return time.After(first)
}
