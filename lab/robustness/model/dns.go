package model

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// resolves says whether the source of a flow gets an answer to its DNS query, given that both ends are connected.
func (m *Model) resolves(f scenario.Flow) Result {
	client := m.daemon(f.From)
	switch {
	case f.From.Attached() && !m.allows(queryOf(f.From), inbound):
		return Result{MustNot, "the ACL denies the DNS query of an attached peer"}
	case f.From.Is(scenario.Leaf) && !f.To.Member() && f.To.Site.Has(scenario.Strict):
		if f.To.Site.Has(scenario.Differing) {
			return Result{Either, gatewaysDiffer}
		}
		return Result{MustNot, "a strict gateway gives ephemeral members no host names"}
	case f.Query == scenario.MeshZone && f.To.Member(): // the name of a member is in its record
		return Result{Must, answered}
	case f.Query == scenario.MeshZone && m.daemon(f.To).runsLastRelease(): // that release publishes its names to every member
		return Result{Must, answered}
	case f.Query == scenario.Withheld, f.Query == scenario.PrivateRecord:
		return Result{MustNot, "the site withholds the DNS record"}
	case f.Query == scenario.PublicName:
		return m.exitResolves(f)
	case f.Query == scenario.Reverse && (!m.announced(f.To) || !client.importsRoute(f.To.Site, f.To.Mesh[0])):
		return Result{MustNot, "the address of the reverse name is not routed"}
	case f.Query == scenario.InDomain && m.sites[f.To.Site.N].domainWithdrawn:
		return Result{MustNot, roleWithdrawn}
	case f.Query == scenario.InDomain && !client.importsDomain(f.To.Site):
		return Result{MustNot, "the domain is not imported"}
	}
	// A query may reach either gateway of a pair.
	result := m.serves(m.daemon(f.To), f)
	for _, name := range f.To.Site.Gateways() {
		if m.Connected(name) && m.serves(m.daemons[name], f) != result {
			return Result{Either, gatewaysDiffer}
		}
	}
	if f.Query == scenario.MeshZone && result.Verdict == MustNot && client.runsLastRelease() {
		return Result{Either, "a meshd of the last release keeps the names that it has fetched before the ACL withheld them"}
	}
	return result
}

// queryOf returns the flow of the DNS queries from an attached peer to its gateway.
func queryOf(e scenario.Endpoint) scenario.Flow {
	gateway := e
	gateway.Kind = scenario.Gateway
	gateway.Mesh = e.Site.Addrs(scenario.LANSubnet, scenario.GatewayHost+slices.Index(e.Site.Gateways(), e.Daemon))
	return scenario.Flow{From: e, To: gateway, Protocol: scenario.UDP, Port: 53}
}

// serves says whether the ACL of a gateway lets a query through to the site's DNS server. Without a rule for DNS, only a
// member of another organisation is refused, and only if the rules allow that member nothing but ICMP. Only
// the rules for that site count.
func (m *Model) serves(d *daemon, f scenario.Flow) Result {
	if f.From.SiteName == f.To.SiteName {
		return Result{Must, answered}
	}
	p := m.packet(f, queries)
	p.from.addrs = f.From.Mesh
	if r := d.decide(func(r *rule) bool { return r.matches(p) }); r != nil {
		if r.allow && slices.Contains(d.local, r) { // a local rule does not exempt from a document
			return m.serves(&daemon{Endpoint: d.Endpoint, policy: d.policy}, f)
		}
		return queryResult(r.allow, r.allow)
	}
	wholeSite := func(s selector) bool {
		return s == selector{} || s.site != "" && s.names(p.to)
	}
	allowsAny := func(isSource func(*rule) bool, atSite func(netip.Prefix) bool) bool {
		isDestination := func(s selector) bool { return wholeSite(s) || atSite(s.prefix) }
		return p.from.org == p.to.org || d.allows(func(r *rule) bool {
			if r.allow {
				return r.scope == inbound && r.protocol != scenario.ICMP && !r.to[0].internet && isSource(r) && slices.ContainsFunc(r.to, isDestination)
			}
			return r.deniesMember(p.from) && slices.ContainsFunc(r.to, wholeSite)
		})
	}
	certain := allowsAny(func(r *rule) bool { return r.namesMember(p.from) || m.announced(f.From) && r.source(p) >= 0 },
		func(to netip.Prefix) bool { return m.announced(f.To) && slices.ContainsFunc(f.To.Mesh[:], to.Contains) })
	possible := allowsAny(func(r *rule) bool { return r.namesMember(p.from) || r.overlaps(f.From.Site) },
		func(to netip.Prefix) bool { return slices.ContainsFunc(f.To.Site.Ranges(), to.Overlaps) })
	// Before a local denial, a local allow rule counts only with the connections that the document allows too.
	isClosedLocally := slices.ContainsFunc(d.local, func(r *rule) bool {
		return !r.allow && r.deniesMember(p.from) && slices.ContainsFunc(r.to, wholeSite)
	})
	if isClosedLocally && p.from.org != p.to.org {
		certain = certain && m.allowsSomePort(f)
	}
	return queryResult(certain, possible)
}

// allowsSomePort reports whether the ACL allows TCP or UDP between the ends of a flow, at one of the ports of the scenarios.
func (m *Model) allowsSomePort(f scenario.Flow) bool {
	for _, f.Protocol = range []string{scenario.TCP, scenario.UDP} {
		for _, f.Port = range scenario.Ports {
			if m.announced(f.From) && m.allows(f, inbound) {
				return true
			}
		}
	}
	return false
}

// exitResolves says whether the exit answers. It answers a member that may open some TCP or UDP connection to the internet.
func (m *Model) exitResolves(f scenario.Flow) Result {
	exit := m.daemon(f.To)
	p := m.packet(f, inbound)
	possible := exit.allows(func(r *rule) bool {
		includesInternet := slices.ContainsFunc(r.to, func(s selector) bool { return s == selector{} || s.internet })
		if !r.allow {
			return r.deniesMember(p.from) && includesInternet
		}
		public := slices.ContainsFunc(r.to, func(s selector) bool { return s.prefix.IsValid() && !s.prefix.Addr().IsPrivate() })
		fromMember := r.namesMember(p.from) || r.overlaps(f.From.Site)
		return r.scope == inbound && (r.hasProtocol(scenario.TCP) || r.hasProtocol(scenario.UDP)) && (includesInternet || public) && fromMember
	})
	return queryResult(m.allowsSomePort(f), possible)
}

func queryResult(certain, possible bool) Result {
	switch {
	case certain:
		return Result{Must, answered}
	case possible:
		return Result{Either, "the model does not search all addresses of a gateway for a connection that permits its DNS queries"}
	}
	return Result{MustNot, deniedQuery}
}

// namesMember reports whether a source of the rule covers all addresses of a member.
func (r *rule) namesMember(e end) bool {
	return slices.ContainsFunc(r.from, func(s selector) bool { return !s.prefix.IsValid() && s.names(e) })
}

func (r *rule) deniesMember(e end) bool {
	return r.scope == inbound && !r.allow && r.protocol == "" && r.namesMember(e)
}

// overlaps reports whether a source prefix of the rule may have an address of the site.
func (r *rule) overlaps(site scenario.Site) bool {
	return slices.ContainsFunc(r.from, func(s selector) bool { return slices.ContainsFunc(site.Ranges(), s.prefix.Overlaps) })
}
