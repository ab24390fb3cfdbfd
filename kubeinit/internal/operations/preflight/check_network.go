package preflight

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/etcdtune"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/firewall"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
)

// Thresholds of findings.
const (
	lossWarning    = 0.02 // 4 of 200: TCP slows down, and a single lost datagram does not count
	lossError      = 0.10 // etcd's heartbeats begin to be missed in a row
	reorderWarning = 0.05
	minUsefulMTU   = 1280 // RFC 8200: what every link of IPv6 carries
)

// checkNetwork checks the measurements of all pairs.
func (ck *checker) checkNetwork() {
	n := &networkChecker{checker: ck}
	for i := range ck.inv.Hosts {
		for k := range ck.inv.Hosts {
			d := Direction{ck.inv.Hosts[i].Name, ck.inv.Hosts[k].Name}
			if ck.pairs[d] != nil {
				n.all = append(n.all, d)
			}
		}
	}
	n.findUDPBlocked() // the checks below read its result
	n.checkUnmeasured()
	n.checkConnectivity()
	n.checkTCP()
	n.checkLoss()
	n.checkMTU()
	n.checkNATAndAsymmetry()
	n.checkEtcdLatency()
}

// networkChecker checks the measured paths. One fault, such as a firewall on a gateway, affects many pairs of hosts, and should
// still cause only one finding. Most checks therefore work in three steps:
//
//  1. where selects the affected directions.
//  2. scopes groups those directions into sets that a phrase can name, such as "from site a to node01". Its second
//     argument lists the directions that could have been affected.
//  3. addNetwork adds a finding for each scope. The text of the finding is a format, whose %s becomes that phrase. A text
//     that passes through fmt.Sprintf first has %%s.
type networkChecker struct {
	*checker
	all []Direction // the measured directions, in the order of the inventory
	// udpBlocked has the hosts that TCP reaches and no probe datagram does, which points to a firewall on the host.
	udpBlocked map[string]bool
}

// findUDPBlocked fills n.udpBlocked. Lost datagrams point to a UDP filter only if TCP passes on the same path. Workers try
// no TCP port of each other, so for two workers, isUDPFiltered relies on what all hosts together have seen of the target.
func (n *networkChecker) findUDPBlocked() {
	n.udpBlocked = make(map[string]bool)
	for i := range n.inv.Hosts {
		name := n.inv.Hosts[i].Name
		incoming := n.where(func(p *Pair) bool { return p.To == name && p.Sent > 0 })
		udpArrives := slices.ContainsFunc(incoming, func(d Direction) bool { return !allLost(n.pairs[d]) })
		tcpPasses := slices.ContainsFunc(incoming, func(d Direction) bool { return n.tcpWorksEitherWay(n.pairs[d]) })
		n.udpBlocked[name] = tcpPasses && !udpArrives
	}
}

// isUDPFiltered reports whether UDP is filtered in this direction, while TCP passes or is assumed to pass.
func (n *networkChecker) isUDPFiltered(p *Pair) bool {
	o := n.opposite(p)
	tcpUntried := len(p.Ports) == 0 && (o == nil || len(o.Ports) == 0)
	tcpAssumed := tcpUntried && n.udpBlocked[p.To]
	return allLost(p) && (n.tcpWorksEitherWay(p) || tcpAssumed)
}

// withoutLossy removes the scopes in which all directions have heavy loss. Such loss can look like a filtered port or a
// small MTU, and has a finding of its own.
func (n *networkChecker) withoutLossy(scopes []scope) []scope {
	isReliable := func(d Direction) bool { return !n.lossy(n.pairs[d]) }
	return slices.DeleteFunc(scopes, func(s scope) bool { return !slices.ContainsFunc(s.directions, isReliable) })
}

// lossy reports whether the loss in either direction makes the other measurements unreliable. Total loss does not count,
// because it points to a filter or a missing route.
func (n *networkChecker) lossy(p *Pair) bool {
	for _, x := range []*Pair{p, n.opposite(p)} {
		if x == nil {
			continue
		}
		if l, ok := x.Loss(); ok && l > lossError && !allLost(x) {
			return true
		}
	}
	return false
}

// where returns the measured directions for which holds returns true.
func (n *networkChecker) where(holds func(*Pair) bool) []Direction {
	var some []Direction
	for _, d := range n.all {
		if holds(n.pairs[d]) {
			some = append(some, d)
		}
	}
	return some
}

// opposite returns the measurement of the reverse direction, or nil if the report has none.
func (n *networkChecker) opposite(p *Pair) *Pair { return n.pairs[Direction{p.To, p.From}] }

// allLost reports whether probe datagrams were sent in this direction, and none arrived.
func allLost(p *Pair) bool { return p.Sent > 0 && p.Received == 0 }

// tcpWorks reports whether any TCP connection was accepted or refused. Either answer proves that both directions pass packets.
func tcpWorks(p *Pair) bool {
	return p != nil && slices.ContainsFunc(p.Ports, func(c probe.PortCheck) bool { return c.State == probe.PortOpen || c.State == probe.PortRefused })
}

// tcpWorksEitherWay reports whether tcpWorks holds for p or for its reverse direction.
func (n *networkChecker) tcpWorksEitherWay(p *Pair) bool {
	return tcpWorks(p) || tcpWorks(n.opposite(p))
}

// isDisconnected reports whether nothing passes between two hosts: no datagram in either direction, and no TCP.
func (n *networkChecker) isDisconnected(p *Pair) bool {
	o := n.opposite(p)
	return o != nil && allLost(p) && allLost(o) && !n.tcpWorksEitherWay(p)
}

// checkUnmeasured reports the pairs whose measurement has failed although both agents ran.
func (n *networkChecker) checkUnmeasured() {
	bad := n.where(func(p *Pair) bool {
		o := n.opposite(p)
		failed := p.Error != "" || (o != nil && o.Error != "")
		return failed && n.hasAgent(p.From) && n.hasAgent(p.To) // a host without an agent has a finding of its own
	})
	for _, s := range n.scopes(bad, n.all, byPair) {
		why := ""
		for _, d := range s.directions {
			why = cmp.Or(why, n.pairs[d].Error)
		}
		text := "the path %s could not be measured: " + escape(why)
		n.addNetwork(check.PairUnmeasured, SeverityWarning, []scope{s}, byPair, text, func(*scope) string {
			return "kubeinit check   # again, when the hosts are less busy"
		})
	}
}

// hasAgent reports whether the agent on a host has started, and has not failed.
func (n *networkChecker) hasAgent(host string) bool {
	r := n.reports[host]
	return r.Agent != nil && r.AgentError == ""
}

// escape doubles each percent sign, so that s can be part of a format.
func escape(s string) string { return strings.ReplaceAll(s, "%", "%%") }

// checkConnectivity reports the pairs that have no connectivity, and the pairs where only UDP is blocked.
func (n *networkChecker) checkConnectivity() {
	none := n.where(func(p *Pair) bool { return n.isDisconnected(p) && !n.isExplained(p) })
	for _, s := range n.scopes(none, n.all, byPair) {
		text := "no connectivity %s"
		if why := n.pairs[s.directions[0]].SendError; why != "" {
			text += " (" + escape(why) + ")"
		}
		n.addNetwork(check.PathMissing, SeverityError, []scope{s}, byPair, text, n.routeFix)
	}
	filtered := n.where(n.isUDPFiltered)
	n.addNetwork(check.ProbeFiltered, SeverityWarning, n.scopes(filtered, n.all, byDirection), byDirection,
		fmt.Sprintf("TCP passes, but no datagram to UDP port %d arrives %%s, so latency, loss and MTU are not known", firewall.ProbePort),
		func(s *scope) string { return n.openPortFix(s, "udp", firewall.ProbePort) })
}

// isExplained reports whether another finding already says why nothing passes: a revoked host, an address that is not
// announced to other sites, or gateways that do not reach each other.
func (n *networkChecker) isExplained(p *Pair) bool {
	if n.isRevoked(p.From) || n.isRevoked(p.To) {
		return true
	}
	from, to := n.siteOf(p.From), n.siteOf(p.To)
	unannounced := n.unannounced[p.From] || n.unannounced[p.To]
	partitioned := n.partitioned[[2]string{from, to}] || n.partitioned[[2]string{to, from}]
	return from != to && (unannounced || partitioned)
}

// routeFix returns the command that diagnoses a missing route.
func (n *networkChecker) routeFix(s *scope) string {
	d := s.directions[0]
	return fmt.Sprintf("on %s: ip route get %s && ping -c 3 %s   # across sites: meshd status on the gateways", d.From, n.inv.Host(d.To).NodeIP, n.inv.Host(d.To).NodeIP)
}

// openPortFix returns the commands that open a port for the sources of a scope, in each input chain of its targets.
// If the targets have no such chain, the filter is on the path.
func (n *networkChecker) openPortFix(s *scope, protocol string, port uint16) string {
	r := firewall.Rule{Protocol: protocol, Port: port}
	for _, d := range s.directions {
		a := n.inv.Host(d.From).NodeIP
		r.From = append(r.From, netip.PrefixFrom(a, a.BitLen()))
	}
	r = firewall.Merge([]firewall.Rule{r})[0]
	var commands []string          // the distinct command lines
	hosts := map[string][]string{} // the targets that need each command line
	for _, name := range s.targets() {
		f := n.reports[name].Facts
		if f == nil {
			continue
		}
		var all []string
		for _, c := range f.InputFilters {
			if c.Filters(r.From[0].Addr()) {
				all = append(all, firewall.AcceptIn(f, c, []firewall.Rule{r}))
			}
		}
		if command := strings.Join(all, " && "); command != "" {
			if hosts[command] == nil {
				commands = append(commands, command)
			}
			hosts[command] = append(hosts[command], name)
		}
	}
	onPath := "a router or provider firewall"
	if routers := n.routersOf(s); len(routers) > 0 {
		onPath = "the forward chain of " + list(routers) + ", or of a router in between"
	}
	if len(commands) == 0 {
		return fmt.Sprintf("allow %s port %d from %s to %s in %s   # kubeinit check --firewall nft shows all rules",
			strings.ToUpper(protocol), port, strings.Join(firewall.FormatPrefixes(r.From), ", "), list(s.targets()), onPath)
	}
	for i, c := range commands {
		commands[i] = "on " + list(hosts[c]) + ": " + c
	}
	return strings.Join(commands, "; ") + "   # or in " + onPath + "; kubeinit check --firewall KIND shows all rules"
}

// routersOf returns the gateways on the paths of a scope, if all paths lead to other sites. The filter may be on
// these gateways.
func (n *networkChecker) routersOf(s *scope) []string {
	var routers []string
	for _, d := range s.directions {
		if n.siteOf(d.From) == n.siteOf(d.To) {
			return nil
		}
		for _, host := range []string{d.From, d.To} {
			if site := n.inv.Site(n.siteOf(host)); site != nil && site.Mesh != inventory.MeshNode {
				routers = append(routers, site.Gateways...)
			}
		}
	}
	slices.SortFunc(routers, func(a, b string) int { return n.order[a] - n.order[b] })
	return slices.Compact(routers)
}

// checkTCP reports the TCP ports that were tried and are not open. It skips pairs without connectivity in one or both
// directions, which have their own finding.
func (n *networkChecker) checkTCP() {
	for _, port := range n.portsTried() {
		tried := n.where(func(p *Pair) bool { return portState(p, port) != "" })
		for _, kind := range []struct {
			state probe.PortState
			id    check.Check
			text  string
		}{
			{probe.PortRefused, check.PortRefused, "TCP port %d is refused %%s although the port is listening, so a firewall rejects it"},
			{probe.PortFiltered, check.PortFiltered, "TCP port %d is filtered %%s: connections get no answer, so a firewall drops them"},
			{probe.PortUnreachable, check.PortUnreachable, "TCP port %d is unreachable %%s: a router or a firewall on the path reports this"},
			{probe.PortForeign, check.PortForeign,
				"TCP port %d is answered by another program %%s: a proxy on the path, or another machine with the same address"},
			{probe.PortSilent, check.PortSilent,
				"TCP port %d accepts connections %%s, but the probe got no answer in time: a host is overloaded, or a proxy holds the connection"},
		} {
			bad := n.where(func(p *Pair) bool {
				o := n.opposite(p)
				anyDirectionLost := allLost(p) || (o != nil && allLost(o))
				noConnectivity := anyDirectionLost && !n.tcpWorksEitherWay(p)
				return portState(p, port) == kind.state && !noConnectivity
			})
			scopes := n.scopes(bad, tried, byDirection)
			// Heavy packet loss can cause these three states too.
			if kind.state == probe.PortFiltered || kind.state == probe.PortForeign || kind.state == probe.PortSilent {
				scopes = n.withoutLossy(scopes)
			}
			severity := SeverityError
			if kind.state == probe.PortSilent { // a timeout proves no fault
				severity = SeverityWarning
			}
			n.addNetwork(kind.id, severity, scopes, byDirection, fmt.Sprintf(kind.text, port), func(s *scope) string {
				if kind.state == probe.PortForeign || kind.state == probe.PortSilent {
					return fmt.Sprintf("on %s: ip neigh show && traceroute -T -p %d %s", s.directions[0].From, port, n.inv.Host(s.directions[0].To).NodeIP)
				}
				return n.openPortFix(s, "tcp", port)
			})
		}
	}
}

// portsTried returns the TCP ports that any pair has tried, in ascending order.
func (n *networkChecker) portsTried() []uint16 {
	var ports []uint16
	for _, d := range n.all {
		for _, c := range n.pairs[d].Ports {
			ports = append(ports, c.Port)
		}
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}

// portState returns the result of the connection attempt to a port, or "" if there was no attempt.
func portState(p *Pair, port uint16) probe.PortState {
	for _, c := range p.Ports {
		if c.Port == port {
			return c.State
		}
	}
	return ""
}

// lossSeverity returns the severity of the packet loss in one direction, or "" if that loss needs no finding.
// A direction in which a firewall blocks the probes does not count as lossy.
func (n *networkChecker) lossSeverity(p *Pair) Severity {
	loss, known := p.Loss()
	switch {
	case !known || n.isUDPFiltered(p):
		return ""
	case loss > lossError:
		return SeverityError
	case loss > lossWarning:
		return SeverityWarning
	}
	return ""
}

// checkLoss reports packet loss and reordering. Loss in both directions gets the severity of the worse direction.
func (n *networkChecker) checkLoss() {
	for _, severity := range []Severity{SeverityError, SeverityWarning} {
		one := n.where(func(p *Pair) bool {
			o := n.opposite(p)
			return n.lossSeverity(p) == severity && (o == nil || n.lossSeverity(o) == "")
		})
		n.addLoss(check.LossOneWay, severity, one, byDirection, " in one direction only, %s")
		both := n.where(func(p *Pair) bool {
			o := n.opposite(p)
			if o == nil || n.isDisconnected(p) { // checkConnectivity handles a disconnected pair
				return false
			}
			out, back := n.lossSeverity(p), n.lossSeverity(o)
			if out == "" || back == "" {
				return false
			}
			return min(out.rank(), back.rank()) == severity.rank() // the lower rank is the more severe
		})
		n.addLoss(check.LossBothWays, severity, both, byPair, " in both directions, %s")
	}
	reordered := n.where(func(p *Pair) bool {
		return p.Received > 0 && float64(p.Reordered)/float64(p.Received) > reorderWarning
	})
	n.addNetwork(check.Reordering, SeverityWarning, n.scopes(reordered, n.all, byDirection), byDirection,
		"packets are reordered %s, which TCP treats as loss",
		func(s *scope) string {
			return "on the routers of that path: keep each flow on one path (per-flow ECMP, no per-packet balancing)" + mtrHint(s)
		})
}

// mtrHint returns the end of a fix, which names the mtr command for the first target of a scope.
func mtrHint(s *scope) string { return fmt.Sprintf("; mtr -n %s shows it", s.directions[0].To) }

// addLoss adds a finding for each scope of the lossy directions in bad. The finding begins with the scope's highest loss, and
// continues with text.
func (n *networkChecker) addLoss(id check.Check, severity Severity, bad []Direction, directed bool, text string) {
	for _, s := range n.scopes(bad, n.all, directed) {
		var worst float64
		for _, d := range s.directions {
			l, _ := n.pairs[d].Loss()
			worst = max(worst, l)
		}
		share := fmt.Sprintf("up to %.0f %%%% of the packets are lost", 100*worst)
		if worst == 1 {
			share = "all packets are lost"
		}
		n.addNetwork(id, severity, []scope{s}, directed, share+text, func(s *scope) string {
			d := s.directions[0]
			return fmt.Sprintf("on %s: mtr -n -u -c 200 %s   # then repair or avoid the lossy link", d.From, n.inv.Host(d.To).NodeIP)
		})
	}
}

// checkMTU reports PMTU black holes, and paths whose MTU is too small for pods.
func (n *networkChecker) checkMTU() {
	// p.Link, the MTU of the sender's interface, is 0 if the path MTU was not measured.
	// A direction is a black hole if it passes only smaller packets than the sender's kernel assumes.
	hole := func(p *Pair) bool {
		return p != nil && p.Answered > 0 && p.Link > 0 && p.MTU < p.Assumed
	}
	measured := n.where(func(p *Pair) bool { return p.Link > 0 })
	one := n.where(func(p *Pair) bool { return hole(p) && !hole(n.opposite(p)) })
	n.addMTU(check.MTUOneWay, one, measured, byDirection,
		"packets longer than %d bytes are silently dropped %%s, in this direction only (PMTU black hole): large transfers stall")
	both := n.where(func(p *Pair) bool { return hole(p) && hole(n.opposite(p)) })
	n.addMTU(check.MTUBlackHole, both, measured, byPair,
		"packets longer than %d bytes are silently dropped %%s (PMTU black hole): large transfers stall")
	small := n.where(func(p *Pair) bool {
		return p.Answered > 0 && p.Link > 0 && p.MTU < minUsefulMTU && !hole(p) && !hole(n.opposite(p))
	})
	n.addMTU(check.MTUSmall, small, measured, byDirection, "no packets longer than %d bytes pass %%s, and pods need an MTU of at least 1280")
}

// addMTU adds a finding for each scope of the directions in bad. text has a %d for the scope's smallest MTU, and a %%s for
// the phrase of the scope.
func (n *networkChecker) addMTU(id check.Check, bad, possible []Direction, directed bool, text string) {
	for _, s := range n.withoutLossy(n.scopes(bad, possible, directed)) {
		smallest := 1 << 20 // larger than any MTU
		for _, d := range s.directions {
			smallest = min(smallest, n.pairs[d].MTU)
		}
		// The measured MTU is 0 if even packets of probe.MinMTU bytes are lost.
		n.addNetwork(id, SeverityError, []scope{s}, directed, fmt.Sprintf(text, max(smallest, probe.MinMTU-1)), func(s *scope) string {
			d := s.directions[0]
			return fmt.Sprintf("on the routers between: let ICMP \"fragmentation needed\" pass, or on %s: ip route replace %s via ROUTER mtu %d", d.From, n.inv.Host(d.To).NodeIP, max(smallest, probe.MinMTU))
		})
	}
}

// checkNATAndAsymmetry reports source NAT and asymmetric routes.
func (n *networkChecker) checkNATAndAsymmetry() {
	// rewritten returns the source address with which the packets arrive, or the zero Addr if no rewriting was seen.
	rewritten := func(p *Pair) netip.Addr {
		own := n.inv.Host(p.From).NodeIP
		if p.SeenAs.IsValid() && p.SeenAs != own {
			return p.SeenAs
		}
		for _, c := range p.Ports {
			if c.SeenAs.IsValid() && c.SeenAs != own {
				return c.SeenAs
			}
		}
		return netip.Addr{}
	}
	bad := n.where(func(p *Pair) bool { return rewritten(p).IsValid() })
	for _, s := range n.scopes(bad, n.all, byDirection) {
		d := s.directions[0]
		n.addNetwork(check.SourceRewritten, SeverityError, []scope{s}, byDirection,
			fmt.Sprintf("packets %%s arrive with the source address %s instead of %s: there is NAT on the path", rewritten(n.pairs[d]), n.inv.Host(d.From).NodeIP),
			func(*scope) string {
				return fmt.Sprintf("on the router that has %s: exclude the prefixes of the other sites from masquerading (nft list ruleset | grep masquerade)", rewritten(n.pairs[d]))
			})
	}
	uneven := n.where(func(p *Pair) bool {
		o := n.opposite(p)
		return o != nil && p.Hops >= 0 && o.Hops >= 0 && p.Hops != o.Hops // -1 means an unknown hop count
	})
	for _, s := range n.scopes(uneven, n.all, byPair) {
		p := n.pairs[s.directions[0]]
		n.addNetwork(check.RouteAsymmetric, SeverityWarning, []scope{s}, byPair,
			fmt.Sprintf("routing is asymmetric %%s: hops from %s to %s: %d, back: %d", p.From, p.To, p.Hops, n.opposite(p).Hops),
			func(*scope) string {
				return fmt.Sprintf("on %s: traceroute -n %s   # and back from there; stateful firewalls drop flows that they see in one direction only", p.From, n.inv.Host(p.To).NodeIP)
			})
	}
}

// checkEtcdLatency checks the median RTT between control planes, because each write to etcd waits for other members.
// An RTT above etcdtune.GoodRTT is a warning. An RTT above etcdtune.MaxRTT is an error, unless the inventory accepts it.
func (n *networkChecker) checkEtcdLatency() {
	between := n.where(func(p *Pair) bool {
		return n.inv.Host(p.From).IsControlPlane() && n.inv.Host(p.To).IsControlPlane()
	})
	// slow returns the directions whose median RTT is in the interval (above, upTo].
	slow := func(above, upTo time.Duration) []Direction {
		return slices.DeleteFunc(slices.Clone(between), func(d Direction) bool {
			r := n.pairs[d].RTT
			return r == nil || r.P50 <= above || r.P50 > upTo
		})
	}
	const noLimit = 1 << 62
	tooSlow := SeverityError
	if n.inv.Cluster.Etcd.AcceptSlow {
		tooSlow = SeverityWarning
	}
	n.addSlow(tooSlow, slow(etcdtune.MaxRTT, noLimit), between, etcdtune.MaxRTT, "API writes take longer than clients wait")
	n.addSlow(SeverityWarning, slow(etcdtune.GoodRTT, etcdtune.MaxRTT), between, etcdtune.GoodRTT, "every write to the API waits that long")
}

// addSlow adds a finding for each scope of the directions in bad, whose RTT exceeds limit. what names the consequence.
func (n *networkChecker) addSlow(severity Severity, bad, possible []Direction, limit time.Duration, what string) {
	for _, s := range n.scopes(bad, possible, byPair) {
		var worst time.Duration
		for _, d := range s.directions {
			worst = max(worst, n.pairs[d].RTT.P50)
		}
		n.addNetwork(check.EtcdRTTHigh, severity, []scope{s}, byPair,
			fmt.Sprintf("a round trip takes %s %%s, but etcd needs at most %s: %s", round(worst), limit, what),
			func(*scope) string {
				sites := n.controlPlaneSites()
				return fmt.Sprintf("in the inventory: give the role %s to hosts of one site (%s), or set etcd: {acceptSlow: true}", inventory.ControlPlane, list(sites))
			})
	}
}
