package router

import (
	"log/slog"
	"net/netip"
	"slices"
	"sync"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/netmap"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// flowPaths has what decides about the route and the NAT of a connection.
type flowPaths struct {
	routed      []netip.Prefix // into the mesh
	held        []netip.Prefix // unreachable while they are not routed
	announced   []netip.Prefix // without those in SNAT mode
	masqueraded []netip.Prefix // announced, in SNAT mode
	unrouted    []netip.Prefix // announced, and still behind the default route
	sources     []netip.Prefix // that packets into the mesh may have
	attached    []netip.Prefix
	snatExempt  []netip.Prefix
	mapping     netmap.Table
	viaExit     fw.KillSwitch
	isExit      bool
	denies      func(hostnet.Connection) bool // predicts the verdict of the ACL; may be nil
	generation  uint64                        // of the nftables table, which may have been missing before each generation
}

// staleFlows deletes the conntrack entries whose route or NAT has changed. The kernel decides about NAT with the first
// packet of a connection, and would keep that decision for as long as packets flow. Safe for concurrent use.
type staleFlows struct {
	log *slog.Logger

	mu      sync.Mutex // guards all below, and is held during a revision
	revised flowPaths  // what the entries were last checked for
	current *flowPaths // nil before the first call of set
}

// newStaleFlows begins with the exit node of the last run.
func newStaleFlows(dir string, log *slog.Logger) *staleFlows {
	stored, err := readKillSwitch(dir)
	if err != nil {
		log.Warn("cannot read the kill switch of the last run", "err", err)
	}
	return &staleFlows{log: log, revised: flowPaths{viaExit: stored.KillSwitch}}
}

// set names the paths that the host has now.
func (s *staleFlows) set(now flowPaths) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.current = &now
}

// revise deletes the entries that have become stale since its last call.
func (s *staleFlows) revise(generation uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current != nil {
		s.current.generation = generation
		s.reviseLocked(*s.current)
	}
}

// leaveExit is revise for a gateway that stops. The entries of connections to other sites stay, because the ACL of the
// next run needs their direction.
func (s *staleFlows) leaveExit() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.current = nil
	now := s.revised
	now.viaExit = fw.KillSwitch{}
	s.reviseLocked(now)
}

func (s *staleFlows) reviseLocked(now flowPaths) {
	if tests := staleTests(s.revised, now); len(tests) > 0 { // reading the table takes 20 ms or more
		n, err := hostnet.Forget(everywhere, func(c hostnet.Connection) bool { return tests.match(c) && !now.keepsInitiator(c) })
		if err != nil { // usually a kernel without conntrack
			s.log.Debug("cannot read conntrack entries", "err", err)
			return
		}
		if n > 0 {
			s.log.Info("deleted conntrack entries of connections whose route or NAT has changed", "connections", n)
		}
	}
	s.revised = now
}

// flowTests select conntrack entries.
type flowTests []func(hostnet.Connection) bool

func (tests flowTests) match(c hostnet.Connection) bool {
	return slices.ContainsFunc(tests, func(test func(hostnet.Connection) bool) bool { return test(c) })
}

// keepsInitiator reports whether an entry must stay because the ACL denies its flow. Without the entry, the server's next
// datagram would begin a flow in the opposite direction.
func (p flowPaths) keepsInitiator(c hostnet.Connection) bool {
	return p.denies != nil && p.fromTunnel(c) && p.denies(c)
}

// staleTests returns a test for each difference between two states.
func staleTests(before, now flowPaths) (tests flowTests) {
	when := func(changed bool, test func(hostnet.Connection) bool) {
		if changed {
			tests = append(tests, test)
		}
	}

	// The connection has the source address of an uplink, and now goes to the mesh or to an announced LAN.
	entered := notIn(slices.Concat(now.routed, now.announced), slices.Concat(before.routed, before.announced, before.masqueraded))
	entered = append(notIn(entered, now.unrouted), notIn(cidr.Intersect(before.unrouted, now.announced), now.unrouted)...)
	when(len(entered) > 0, func(c hostnet.Connection) bool { return !now.hasMeshSource(c) && within(entered, c.To) })

	// The connection has a source address for the mesh, and now follows the routes of the host. A connection that the ACL
	// has denied keeps its entry, which still knows the initiator when the route returns.
	left := cidr.Without(notIn(before.routed, now.routed), now.held)
	when(len(left) > 0, func(c hostnet.Connection) bool {
		followsHost := within(left, c.To) &&
			!within(now.routed, c.To) &&
			!within(now.held, c.To) &&
			!within(now.sources, c.To)
		if !followsHost || !before.hasMeshSource(c) {
			return false
		}
		wasDenied := before.denies != nil && before.denies(c)
		return !wasDenied
	})

	// The connection enters or leaves the exit node.
	exitChanged := !slices.Equal(before.viaExit.Senders, now.viaExit.Senders) || !slices.Equal(before.viaExit.Except, now.viaExit.Except)
	started := before.generation == 0 && len(now.viaExit.Senders) > 0
	when(exitChanged || started, func(c hostnet.Connection) bool {
		if now.usesExit(c) {
			return !now.hasMeshSource(c)
		}
		if !before.usesExit(c) {
			return false
		}
		hasMeshSource := before.hasMeshSource(c) || now.hasMeshSource(c)
		return hasMeshSource && !within(now.held, c.To)
	})

	// SNAT mode was switched. A TCP connection that works would not survive another source address.
	snatChanged := before.generation != 0 && !slices.Equal(before.masqueraded, now.masqueraded)
	when(snatChanged, func(c hostnet.Connection) bool {
		translated := c.NATFrom != c.From
		switchedOn := !translated && within(before.announced, c.To) && within(now.masqueraded, c.To)
		switchedOff := translated && within(before.masqueraded, c.To) && within(now.announced, c.To)
		switched := switchedOn || switchedOff
		affected := switched && now.fromTunnel(c) && !now.keepsSource(c)
		return affected && policy.Protocol(c.Protocol) != policy.TCP
	})

	// The connection began while our NAT rules or its route were missing.
	rulesChanged := before.generation != now.generation || snatChanged || exitChanged || len(entered) > 0
	masquerades := len(now.masqueraded) > 0 || now.isExit
	when(rulesChanged && masquerades, now.lacksMasquerade)
	when(rulesChanged && len(now.mapping) > 0, now.lacksMapping)
	return tests
}

func (p flowPaths) hasMeshSource(c hostnet.Connection) bool {
	return c.NATFrom == c.From || within(p.sources, c.NATFrom)
}

func (p flowPaths) fromTunnel(c hostnet.Connection) bool {
	return within(p.routed, c.From) || within(p.attached, c.From)
}

// keepsSource reports whether SNAT mode exempts the destination of a connection.
func (p flowPaths) keepsSource(c hostnet.Connection) bool {
	return within(p.snatExempt, p.mapping.ToLAN(c.To)) || within(p.attached, c.To)
}

// snatExempt returns the addresses of this host, and of the site's other gateways and their attached peers.
func snatExempt(rules fw.Desired, facts hostnet.Facts) []netip.Prefix {
	exempt := slices.Concat(rules.Gateways, rules.AttachedElsewhere)
	for _, i := range facts.Interfaces {
		for _, a := range i.Addresses {
			exempt = append(exempt, cidr.Host(a.Prefix.Addr()))
		}
	}
	return exempt
}

func (p flowPaths) usesExit(c hostnet.Connection) bool {
	selected := slices.ContainsFunc(p.viaExit.Senders, func(s hostnet.Sender) bool { return s.Link == "" && s.From.Contains(c.From) })
	return selected && within(site.Global, c.NATTo) && !within(p.viaExit.Except, c.NATTo)
}

func (p flowPaths) lacksMasquerade(c hostnet.Connection) bool {
	waitsUntranslated := c.Unreplied && c.NATFrom == c.From
	if !waitsUntranslated || !p.fromTunnel(c) || p.keepsSource(c) {
		return false
	}
	if within(p.masqueraded, c.To) {
		return true
	}
	return p.isExit && site.IsInternet(c.To) && !within(p.announced, c.To)
}

func (p flowPaths) lacksMapping(c hostnet.Connection) bool {
	inMesh := p.mapping.ToMesh(c.From)
	sourceUnmapped := inMesh != c.From && c.NATFrom != inMesh
	switch {
	case sourceUnmapped && within(p.routed, c.To): // to another site
		return true
	case sourceUnmapped && c.Unreplied && p.usesExit(c): // to the exit node
		return true
	}
	return p.mapping.ToLAN(c.To) != c.To && c.NATTo == c.To // another address is that of a published port
}

func within(list []netip.Prefix, addr netip.Addr) bool { return cidr.CoveredBy(cidr.Host(addr), list) }

// notIn returns the prefixes of list that others lacks.
func notIn(list, others []netip.Prefix) []netip.Prefix {
	known := make(map[netip.Prefix]bool, len(others))
	for _, p := range others {
		known[p] = true
	}
	return slices.DeleteFunc(slices.Clone(list), func(p netip.Prefix) bool { return known[p] })
}
