package router

import (
	"fmt"
	"hash/maphash"
	"maps"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

const (
	// silentDestinations is how many servers must be silent before the source address is to blame, if nothing else is
	// known about that address.
	silentDestinations = 3
	// maxAnswered and maxUnanswered bound the connections of one reading. maxAddresses bounds exitSourceWatch.own.
	maxAnswered   = 1 << 16
	maxUnanswered = 1 << 10
	maxAddresses  = 1 << 12
)

// These IANA numbers identify the flows that expect a reply. Of ICMP, only a request makes a conntrack entry.
const (
	protocolICMP   = 1
	protocolTCP    = 6
	protocolICMPv6 = 58
	portDNS        = 53
)

// exitSourceWatch detects an exit whose NAT uses a source address to which no reply comes, as after a change of the uplink's
// address that an SNAT rule has missed. The sign is that connections stay without a reply for two readings of the conntrack
// table, while no new connection gets a reply.
//
// That sign alone gives only a note, because the servers may be down. An address that the host lacks is no proof either,
// because a provider may route any address to the host. So a warning takes both missing replies and a doubtful address.
//
// For each reading of the conntrack table, watchNATUsage calls begin, then add for each connection, and then end.
type exitSourceWatch struct {
	routeTo  func(to, from netip.Addr) (hostnet.HostRoute, error)
	seed     maphash.Seed        // for the hashes of the connections
	own      map[netip.Addr]bool // true: the host has the address now; false: the host had it earlier
	families [2]exitReplies      // IPv4 and IPv6
}

// exitReplies has the last two readings of the conntrack table for one address family.
type exitReplies struct {
	last, current exitReading
	// excused were unanswered while a new connection got a reply, so they are no evidence against the source address.
	excused map[uint64]hostnet.Connection
}

// exitReading has the connections of one reading, by the hash of their addresses, ports and protocol.
type exitReading struct {
	unanswered map[uint64]hostnet.Connection
	answered   map[uint64]bool // nil unless the previous reading had unanswered connections
}

// begin starts a reading.
func (w *exitSourceWatch) begin(facts hostnet.Facts) {
	// own keeps the former addresses of the host, with the value false. It starts again when it has grown too large.
	if w.own == nil || len(w.own) > maxAddresses {
		w.own = make(map[netip.Addr]bool)
		w.seed = maphash.MakeSeed()
	}
	for addr := range w.own {
		w.own[addr] = false
	}
	for _, s := range hostAddresses(facts) {
		w.own[s.Prefix.Addr()] = true
	}
	for i := range w.families {
		f := &w.families[i]
		f.last = f.current
		f.current = exitReading{unanswered: make(map[uint64]hostnet.Connection)}
		if len(f.last.unanswered) > 0 {
			f.current.answered = make(map[uint64]bool)
		}
	}
}

// add records a translated connection through the exit in the current reading.
func (w *exitSourceWatch) add(c hostnet.Connection) {
	r := &w.families[familyIndex(c.To.Is6())].current
	identity := hostnet.Connection{From: c.From, To: c.To, FromPort: c.FromPort, ToPort: c.ToPort, Protocol: c.Protocol}
	isICMP := c.Protocol == protocolICMP || c.Protocol == protocolICMPv6
	expectsReply := c.Protocol == protocolTCP || isICMP || c.ToPort == portDNS
	switch {
	case !c.Unreplied && r.answered != nil && len(r.answered) < maxAnswered:
		r.answered[maphash.Comparable(w.seed, identity)] = true
	case c.Unreplied && expectsReply && len(r.unanswered) < maxUnanswered:
		r.unanswered[maphash.Comparable(w.seed, identity)] = c
	}
}

// end completes a reading, and returns its findings.
func (w *exitSourceWatch) end(facts hostnet.Facts) (found []finding.Finding) {
	for i := range w.families {
		bySource := w.families[i].unansweredBySource()
		if len(bySource) > 0 { // the other addresses of a pool would repeat the finding
			source := slices.MinFunc(slices.Collect(maps.Keys(bySource)), netip.Addr.Compare)
			found = append(found, w.judge(source, bySource[source], facts))
		}
	}
	return found
}

// unansweredBySource returns the connections that have had no reply in two readings, by their translated source address.
// It returns nothing if another connection has had its first reply between the readings. Older replies prove nothing,
// because conntrack entries outlast their traffic by days.
func (f *exitReplies) unansweredBySource() map[netip.Addr][]hostnet.Connection {
	if f.last.answered == nil { // a new reply cannot be told from an old reply yet
		return nil
	}
	for id := range f.current.answered {
		if !f.last.answered[id] { // a new reply shows that the exit works
			f.excused = f.current.unanswered
			return nil
		}
	}
	bySource := make(map[netip.Addr][]hostnet.Connection)
	for id, c := range f.current.unanswered {
		_, lasted := f.last.unanswered[id]
		_, excused := f.excused[id]
		if lasted && !excused {
			bySource[c.NATFrom] = append(bySource[c.NATFrom], c)
		}
	}
	return bySource
}

// judge returns the finding for a source address whose connections get no reply. For an address that the host lacks, the
// finding is a warning if the host had the address earlier, if the address is in a connected subnet, or if several servers
// are silent. Otherwise the finding is a note.
func (w *exitSourceWatch) judge(source netip.Addr, unanswered []hostnet.Connection, facts hostnet.Facts) finding.Finding {
	servers := make(map[netip.Addr]bool)
	for _, c := range unanswered {
		servers[c.To] = true
	}
	isOwn, wasOwn := w.own[source]
	if isOwn {
		return w.judgeOwn(source, slices.MinFunc(slices.Collect(maps.Keys(servers)), netip.Addr.Compare), facts)
	}
	_, err := facts.OnLink(source)
	isNeighbour := err == nil // the router sends the replies to another host, or to none
	return finding.Finding{
		Note: !wasOwn && !isNeighbour && len(servers) < silentDestinations,
		Cause: fmt.Sprintf("this exit translates connections to %v, which is no address of this host, and no new connection gets a reply",
			source),
		Fix: "correct the address in the host's SNAT rule, or delete that rule: meshd masquerades the traffic of the exit",
	}
}

// judgeOwn is judge for an address that the host has. Masquerading ignores the source address of a route
// (nf_nat_masquerade_ipv4 in net/netfilter/nf_nat_masquerade.c), so it may choose an address that the uplink has left.
func (w *exitSourceWatch) judgeOwn(source, server netip.Addr, facts hostnet.Facts) finding.Finding {
	route, _ := w.routeTo(server, netip.Addr{}) // an error gives no interface
	uplink, _ := facts.Interface(route.Interface)
	onUplink := slices.ContainsFunc(uplink.Addresses, func(a hostnet.Address) bool { return a.Prefix.Addr() == source })
	hostUsesOther := route.Source.IsValid() && route.Source != source
	if source.Is4() && onUplink && hostUsesOther {
		return finding.Finding{
			Cause: fmt.Sprintf("this exit translates connections to %v, and no new connection gets a reply; the host itself sends from %v",
				source, route.Source),
			Fix: fmt.Sprintf("delete %v from %s if it is an old address", source, uplink.Name),
		}
	}
	return finding.Finding{
		Note:  true,
		Cause: fmt.Sprintf("no new connection through this exit gets a reply: the servers are silent, or no reply comes to %v", source),
		Fix:   "check that this host reaches the internet from that address",
	}
}
