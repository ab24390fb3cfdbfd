package model

import (
	"slices"

	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// The reasons for which the test also checks the claims of the product.
const (
	Allowed      = "the ACL allows the flow"
	Denied       = "the ACL denies the flow"
	NotAnnounced = "an end is not announced"
	Cut          = "an uplink is cut"
	Revoked      = "an end is revoked"
	NotImported  = "an end does not import the route of the other end"
	Absent       = "the meshd of an end has not joined"
)

const (
	deniedOutbound = "an outbound rule denies the flow"
	deniedQuery    = "the ACL denies the DNS query"
	answered       = "the DNS query is permitted"
	roleWithdrawn  = "the role is withdrawn"
	gatewaysDiffer = "the gateways of a pair have different rules, and the flow may meet either gateway"
)

// byRules reports whether the ACL has decided.
func (r Result) byRules() bool {
	return r.Reason == Allowed || r.Reason == Denied || r.Reason == deniedOutbound
}

// Verdict returns what the model demands of a flow.
func (m *Model) Verdict(f scenario.Flow) Result {
	r := m.demand(f)
	for _, fallback := range f.Fallbacks() {
		switch other := m.demand(fallback); {
		case !r.byRules(), !other.byRules(), other.Verdict == r.Verdict:
		case f.Established:
			return Result{Either, "the rules allow only some addresses of a name, and the connection may use any of them"}
		case other.Verdict == Must:
			r = other
		}
	}
	for _, x := range exclusions {
		if x.applies(m, f, r) {
			return Result{Either, x.reason}
		}
	}
	return r
}

// demand returns what the manual promises, without its limits.
func (m *Model) demand(f scenario.Flow) Result {
	either := func(is func(scenario.Endpoint) bool) bool { return is(f.From) || is(f.To) }
	switch {
	case f.To.Is(scenario.Silent):
		return Result{MustNot, "the destination drops every packet"}
	case f.To.Is(scenario.Summary):
		return Result{MustNot, "no route leads to that part of the announced prefix"}
	case f.To.Is(scenario.Resolver) && m.guardsPublicRange(f.From):
		return Result{MustNot, "a prefix of the own organisation is routed or unreachable"}
	case f.Local(), f.To.Is(scenario.StaticRoute), f.To.Is(scenario.Resolver) && !m.cut(f.From):
		return Result{Must, "the flow works without meshd"}
	case either(m.cut):
		return Result{MustNot, Cut}
	case either(m.absent) && f.To.Is(scenario.Internet, scenario.Neighbour):
		return Result{Either, Absent}
	case either(m.absent):
		return Result{MustNot, Absent}
	case !f.From.InMesh():
		return Result{MustNot, "the source is outside the mesh"}
	case f.To.Is(scenario.Neighbour):
		return Result{MustNot, "the subnets of an exit are closed"}
	case either(m.lost):
		return Result{MustNot, "the key of an attached peer is revoked"}
	case either(m.revoked):
		return Result{MustNot, Revoked}
	case m.daemon(f.From).down, m.daemon(f.To).down:
		return Result{MustNot, "the meshd of an end is down"}
	case f.To.Is(scenario.Internet) && m.exitWithdrawn:
		return Result{MustNot, roleWithdrawn}
	case f.Protocol == scenario.DNS:
		return m.resolves(f)
	case !m.announced(f.From) && !m.usesAttachedPrefix(f.From) || !m.announced(f.To):
		return Result{MustNot, NotAnnounced}
	case m.refuser(f) != nil:
		return Result{MustNot, NotImported}
	case !m.allows(f, inbound):
		return Result{MustNot, Denied}
	case !m.allows(f, outbound):
		return Result{MustNot, deniedOutbound}
	case f.Query != "" && !f.Established:
		if r := m.resolves(f); r.Verdict != Must {
			return r
		}
	}
	return Result{Must, Allowed}
}

func (m *Model) absent(e scenario.Endpoint) bool { return m.daemon(e).absent }

// meetsPublicRange reports whether the packets of an endpoint for the resolver pass a gateway to which the hub announces that range.
func (m *Model) meetsPublicRange(e scenario.Endpoint) bool {
	return m.publicGranted && e.Site.N != scenario.Hub.N && (e.Site.Has(scenario.IsRouter) || e.Is(scenario.Container)) && !m.revoked(e)
}

// guardsPublicRange reports whether that gateway is of the hub's organisation, and so must keep the range off its uplink.
func (m *Model) guardsPublicRange(e scenario.Endpoint) bool {
	return m.meetsPublicRange(e) && e.Site.Has(scenario.FounderOrg)
}

// DependsOnGateway reports whether the flow may have met, during the last step, a gateway with another verdict than
// that of the active gateway.
func (m *Model) DependsOnGateway(f scenario.Flow) bool {
	s := m.last.Site
	atSite := f.From.Site.N == s.N || f.To.Site.N == s.N
	if atSite && s.Has(scenario.Differing) && m.last.Op.Is(scenario.Withdraw, scenario.Cut, scenario.Revoke) && m.demand(f).Verdict == MustNot {
		return true // the operation reaches the standby last
	}
	if !atSite || !m.changesGateway(s) {
		return false
	}
	// A gateway that starts, or that loses or regains its uplink, may for a moment reach only the standby of the other site.
	if m.last.Op.Is(scenario.Cut, scenario.Heal, scenario.Start, scenario.Restart, scenario.Restore, scenario.JoinSite, scenario.Upgrade, scenario.ApplyAndKill) {
		return m.PairDisagrees(f, f.From.Site) || m.PairDisagrees(f, f.To.Site)
	}
	return m.PairDisagrees(f, s)
}

// PairDisagrees reports whether the site has a running standby with another verdict on the flow than the active gateway.
func (m *Model) PairDisagrees(f scenario.Flow, s scenario.Site) bool {
	return m.paired(s) && slices.ContainsFunc(s.Gateways(), func(name string) bool {
		other := *m
		other.standIn = m.daemons[name]
		return !other.standIn.down && other.demand(f).Verdict != m.demand(f).Verdict
	})
}

// ownGatewayDisagrees reports whether an end of the flow is a service or container on a gateway whose own rules give another
// verdict than r. A running standby announces its address as a host route, so such a flow need not meet the active gateway.
func (m *Model) ownGatewayDisagrees(f scenario.Flow, e scenario.Endpoint, r Result) bool {
	if !e.Is(scenario.Gateway, scenario.Container) {
		return false
	}
	other := *m
	other.standIn = m.daemons[e.Daemon]
	return !other.standIn.down && other.demand(f).Verdict != r.Verdict
}

// Encrypted reports whether the payload of a flow must stay off the underlay. Packets for a network of another organisation
// follow the default route if the gateway has never imported that network.
func (m *Model) Encrypted(f scenario.Flow) bool {
	if !m.isForMesh(f) { // a site that has not joined has no meshd to ask
		return false
	}
	mayLeave := m.refuser(f) != nil && (f.From.Site.Org() != f.To.Site.Org() || m.revoked(f.To))
	return !mayLeave
}

// StaysEncrypted reports whether the payload must stay off the underlay if it had to before the last step.
// A gateway keeps a prefix unreachable after its import has ended. A new or restored machine does not know of that import.
func (m *Model) StaysEncrypted(f scenario.Flow) bool {
	remembers := func(e scenario.Endpoint) bool {
		hasNewState := m.last.Site.N == e.Site.N && bringsNewState(m.last.Op)
		return !hasNewState && !m.daemon(e).runsLastRelease() && !m.revoked(e)
	}
	keepsEndedImport := m.isForMesh(f) && remembers(f.From) && remembers(f.To)
	return m.Encrypted(f) || keepsEndedImport
}

// isForMesh reports whether the destination was granted to a site that has joined. A revoked site learns of no further grant.
func (m *Model) isForMesh(f scenario.Flow) bool {
	to := m.sites[f.To.Site.N]
	knowsGrant := to.granted && !slices.Contains(to.unknownTo, f.From.Site.N)
	if f.To.Is(scenario.Resolver) || f.To.Is(scenario.Management) && !knowsGrant {
		return false
	}
	if m.absent(f.From) || m.absent(f.To) {
		return false
	}
	// The record of an ephemeral member does not outlast it, so a later machine cannot learn its address.
	if d := m.daemons[f.To.Name]; d != nil && slices.Contains(d.unknownTo, f.From.Site.N) {
		return false
	}
	return !f.To.Is(scenario.StaticRoute) || !m.sites[f.From.Site.N].diverted
}

// inSite reports whether both ends belong to the same site of the mesh, and the flow needs meshd.
func inSite(f scenario.Flow) bool { return f.From.SiteName == f.To.SiteName && !f.Local() }

// An exclusion turns the demand r into "either".
type exclusion struct {
	reason  string
	applies func(m *Model, f scenario.Flow, r Result) bool
}

var exclusions = []exclusion{
	{"by default, a gateway imports a public range that is granted to another site", func(m *Model, f scenario.Flow, r Result) bool {
		return f.To.Is(scenario.Resolver) && r.Verdict == Must && m.meetsPublicRange(f.From) && !f.From.Site.Has(scenario.Strict)
	}},
	{"the gateway drops what its host routes to the provider", func(m *Model, f scenario.Flow, r Result) bool {
		diverted := func(e scenario.Endpoint) bool { return m.sites[e.Site.N].diverted && !e.Member() }
		return r.Verdict == Must && !f.Local() && (diverted(f.From) || diverted(f.To))
	}},
	{"while meshd is down, the services and containers of its own host have no route to other sites", func(m *Model, f scenario.Flow, r Result) bool {
		withoutDaemon := func(e scenario.Endpoint) bool {
			return e.Is(scenario.Gateway, scenario.Container) && m.daemons[e.Daemon].down
		}
		return r.Verdict == Must && !f.Local() && (withoutDaemon(f.From) || withoutDaemon(f.To))
	}},
	{"a gateway that has been a standby announces a host route, which a narrow import admits", func(m *Model, f scenario.Flow, r Result) bool {
		if r.Reason != NotImported {
			return false
		}
		d := m.refuser(f)
		return d != nil && (m.importsHostRoute(d, f.From, f.Family) || m.importsHostRoute(d, f.To, f.Family))
	}},
	{"a masqueraded connection depends on the address and the NAT table of one gateway", func(m *Model, f scenario.Flow, r Result) bool {
		return f.Established && f.Masqueraded() && r.Verdict == Must && m.changesGateway(f.To.Site)
	}},
	{gatewaysDiffer, func(m *Model, f scenario.Flow, r Result) bool {
		if r.byRules() && (m.ownGatewayDisagrees(f, f.From, r) || m.ownGatewayDisagrees(f, f.To, r)) {
			return true
		}
		return f.Established && r.Verdict == Must && m.DependsOnGateway(f)
	}},
	{"a restored issuer denies all connections until it has the current ACL", func(m *Model, f scenario.Flow, r Result) bool {
		asksGateway := f.Query != "" && f.From.Attached() && m.failsClosed(f.From)
		leaves := m.failsClosed(f.From) && f.From.Site.Org() != f.To.Site.Org()
		return (r.Reason == Allowed || r.Reason == answered) && (m.failsClosed(f.To) || asksGateway) || r.Reason == Allowed && leaves
	}},
	{"a revoked site may still forward between its own hosts and attached peers", func(m *Model, f scenario.Flow, r Result) bool {
		return r.Reason == Revoked && m.revoked(f.From) && m.revoked(f.To) && f.From.Site.N == f.To.Site.N
	}},
	{"attached peers reach the services and containers of their own gateway, also while its LAN is withdrawn", func(m *Model, f scenario.Flow, r Result) bool {
		onGateway := f.From.Is(scenario.Gateway, scenario.Container) || f.To.Is(scenario.Gateway, scenario.Container)
		attached := f.From.Attached() || f.To.Attached()
		asksGateway := f.Query != "" && f.From.Attached() && r.Verdict == Must
		return m.sites[f.From.Site.N].withdrawn && (inSite(f) && attached && onGateway || asksGateway)
	}},
	{"a leaf opens no new session while it reaches no gateway of its organisation", func(m *Model, f scenario.Flow, r Result) bool {
		homeless := func(e scenario.Endpoint) bool {
			s := m.sites[e.Site.N]
			return e.Is(scenario.Leaf) && e.Site.Has(scenario.OwnOrg) && (s.cut || m.daemons[m.Active(e.Site)].down)
		}
		return r.Verdict == Must && !f.Established && (homeless(f.From) || homeless(f.To))
	}},
}
