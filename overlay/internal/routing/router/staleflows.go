package router

import (
	"log/slog"
	"net/netip"
	"slices"
	"sync"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// flowPaths is a snapshot of the settings that decide the route and the NAT of a connection.
type flowPaths struct {
	routed      []netip.Prefix                // the prefixes that are routed into the mesh
	held        []netip.Prefix                // the prefixes that are unreachable while they are not routed
	announced   []netip.Prefix                // the announced prefixes that are not in SNAT mode
	masqueraded []netip.Prefix                // the announced prefixes in SNAT mode
	unrouted    []netip.Prefix                // the announced prefixes that are still behind the default route
	sources     []netip.Prefix                // the source addresses that packets into the mesh may have
	attached    []netip.Prefix                // the addresses of the attached peers, without those behind host tunnels
	snatExempt  []netip.Prefix                // the destinations that see real source addresses even in SNAT mode
	mapping     meshtypes.PrefixMap           // the mappings that are in effect
	viaExit     fw.KillSwitch                 // selects the connections that use the exit node
	isExit      bool                          // this gateway is an exit
	denies      func(hostnet.Connection) bool // predicts the verdict of the ACL; may be nil
	keepsNAT    bool                          // the result of fw.Firewall.MayKeepSource
	generation  uint64                        // counts the installations of the nftables table, which may have been missing before each
}

// staleFlows deletes the conntrack entries whose route or NAT has changed. The kernel decides about NAT with the first
// packet of a connection, and would keep that decision for as long as packets flow. For example, a ping that began before its
// destination was routed into the mesh would keep the uplink's source address, and the other site would drop it forever.
//
// staleFlows compares the flowPaths before and after a change, and deletes only the entries that this change affects.
// In an entry, From and To are the addresses before NAT, and NATFrom and NATTo the addresses after NAT. Safe for concurrent use.
type staleFlows struct {
	log *slog.Logger

	mu      sync.Mutex // guards all below, and is held during a revision
	revised flowPaths  // the paths against which the entries were last checked
	current *flowPaths // the paths that the host has now; nil before the first call of set
}

// newStaleFlows returns a staleFlows that knows, from the stored kill switch, which connections used the exit node in the last run.
func newStaleFlows(dir string, log *slog.Logger) *staleFlows {
	stored, err := readKillSwitch(dir)
	if err != nil {
		log.Warn("cannot read the kill switch of the last run", "err", err)
	}
	return &staleFlows{log: log, revised: flowPaths{viaExit: stored.KillSwitch}}
}

// set records the paths that the host has now. The next call of revise acts on them.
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

// leaveExit deletes the entries of the connections through the exit node, for a gateway that stops. The entries of
// connections to other sites stay, because the ACL of the next run needs their direction.
func (s *staleFlows) leaveExit() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.current = nil
	now := s.revised
	now.viaExit = fw.KillSwitch{}
	s.reviseLocked(now)
}

// reviseLocked deletes the entries that the change from s.revised to now has made stale. After an error, s.revised stays
// unchanged, so that the next call tries again.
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

// staleTests returns the tests that select the stale conntrack entries, one test for each kind of change between two
// snapshots. The result is empty if nothing relevant has changed.
func staleTests(before, now flowPaths) (tests flowTests) {
	addIf := func(changed bool, test func(hostnet.Connection) bool) {
		if changed {
			tests = append(tests, test)
		}
	}

	// The connection has the source address of an uplink, and now goes to the mesh or to an announced LAN.
	// entered are the destinations that have just got such a route: the new prefixes, unless they are still behind the default
	// route, and the announced prefixes that have left the default route.
	added := notIn(slices.Concat(now.routed, now.announced), slices.Concat(before.routed, before.announced, before.masqueraded))
	gainedRoute := notIn(cidr.Intersect(before.unrouted, now.announced), now.unrouted)
	entered := append(notIn(added, now.unrouted), gainedRoute...)
	// The kernel deletes a masqueraded entry itself, so the route of a site that joins needs no listing. The last run may
	// have left other entries.
	kernelDeletes := !now.keepsNAT && before.generation != 0 && len(notIn(entered, now.routed)) == 0
	addIf(len(entered) > 0 && !kernelDeletes, func(c hostnet.Connection) bool { return !now.hasMeshSource(c) && within(entered, c.To) })

	// The connection has a source address for the mesh, and now follows the routes of the host. A connection that cannot
	// go on by those routes keeps its entry, which still knows the initiator when the route returns.
	// left are the prefixes that have lost their route into the mesh, and have no unreachable route either.
	left := cidr.Without(notIn(before.routed, now.routed), now.held)
	addIf(len(left) > 0, func(c hostnet.Connection) bool {
		followsHost := within(left, c.To) &&
			!within(now.routed, c.To) &&
			!within(now.held, c.To) &&
			!within(now.sources, c.To)
		if !followsHost || !before.hasMeshSource(c) {
			return false
		}
		wasDenied := before.denies != nil && before.denies(c)
		return !wasDenied && mayGoOnOutsideMesh(c)
	})

	// The connection begins or ceases to use the exit node, and still has the source address for its old path.
	exitChanged := !slices.Equal(before.viaExit.Senders, now.viaExit.Senders) || !slices.Equal(before.viaExit.Except, now.viaExit.Except)
	startedWithExit := before.generation == 0 && len(now.viaExit.Senders) > 0 // generation 0: the first revision of this run
	addIf(exitChanged || startedWithExit, func(c hostnet.Connection) bool {
		if now.usesExit(c) {
			return !now.hasMeshSource(c)
		}
		if !before.usesExit(c) {
			return false
		}
		hasMeshSource := before.hasMeshSource(c) || now.hasMeshSource(c)
		return hasMeshSource && !within(now.held, c.To)
	})

	// SNAT mode was switched on or off for the destination. The entry of a TCP connection stays, because a connection that works
	// would not survive another source address.
	snatChanged := before.generation != 0 && !slices.Equal(before.masqueraded, now.masqueraded)
	addIf(snatChanged, func(c hostnet.Connection) bool {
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
	addIf(rulesChanged && masquerades, now.lacksMasquerade)
	addIf(rulesChanged && len(now.mapping) > 0, now.lacksMapping)
	return tests
}

// mayGoOnOutsideMesh reports whether a flow to another site may go on with the source address of an uplink.
// A flow without a reply has no peer yet. The peer of another flow must have a public address, and TCP survives no new source.
func mayGoOnOutsideMesh(c hostnet.Connection) bool {
	return c.Unreplied || (site.IsInternet(c.To) && policy.Protocol(c.Protocol) != policy.TCP)
}

// hasMeshSource reports whether a connection has kept its source address, or was translated to a source that the mesh accepts.
func (p flowPaths) hasMeshSource(c hostnet.Connection) bool {
	return c.NATFrom == c.From || within(p.sources, c.NATFrom)
}

// fromTunnel reports whether another site or an attached peer has opened a connection.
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

// usesExit reports whether the addresses of a connection select the exit node.
func (p flowPaths) usesExit(c hostnet.Connection) bool {
	selected := slices.ContainsFunc(p.viaExit.Senders, func(s hostnet.Sender) bool { return s.Link == "" && s.From.Contains(c.From) })
	return selected && within(site.Global, c.NATTo) && !within(p.viaExit.Except, c.NATTo)
}

// lacksMasquerade reports whether a connection from a tunnel should be masqueraded, is not, and has had no reply.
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

// lacksMapping reports whether a connection from or to a mapped LAN lacks the translation of the mapping.
func (p flowPaths) lacksMapping(c hostnet.Connection) bool {
	inMesh := p.mapping.ToMesh(c.From)
	sourceUnmapped := inMesh != c.From && c.NATFrom != inMesh
	switch {
	case sourceUnmapped && within(p.routed, c.To): // to another site
		return true
	case sourceUnmapped && c.Unreplied && p.usesExit(c): // to the exit node
		return true
	}
	// A destination that was translated to any address counts as correct, because it may be that of a published port.
	toMappedLAN := p.mapping.ToLAN(c.To) != c.To
	return toMappedLAN && c.NATTo == c.To
}
