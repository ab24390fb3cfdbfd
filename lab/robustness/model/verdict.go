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
	return m.meetsPublicRange(e) && e.Site.Has(scenario.FounderOrg) && e.Site.Since5()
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
		return m.pairDisagrees(f, f.From.Site) || m.pairDisagrees(f, f.To.Site)
	}
	return m.pairDisagrees(f, s)
}

// pairDisagrees reports whether the site has a running standby with another verdict on the flow than the active gateway.
func (m *Model) pairDisagrees(f scenario.Flow, s scenario.Site) bool {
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

// Encrypted reports whether the payload of a flow must stay off the underlay. Packets for a network that was never granted, or that
// another organisation has and the gateway refuses, follow the default route. A revoked site learns of no further grant.
func (m *Model) Encrypted(f scenario.Flow) bool {
	if to := m.sites[f.To.Site.N]; f.To.Is(scenario.Resolver) || f.To.Is(scenario.Management) && (!to.granted || slices.Contains(to.unknownTo, f.From.Site.N)) {
		return false
	}
	if m.absent(f.From) || m.absent(f.To) {
		return false
	}
	if f.To.Is(scenario.StaticRoute) && m.sites[f.From.Site.N].diverted { // that flow is not for the mesh
		return false
	}
	if d := m.refuser(f); d != nil && (!d.Site.Since5() || f.From.Site.Org() != f.To.Site.Org() || m.revoked(f.To)) {
		return false
	}
	if m.sites[f.From.Site.N].unguarded[f.To.Name] || m.sites[f.To.Site.N].unguarded[f.From.Name] {
		return false
	}
	// 0.3.0 has no unreachable route for leaves and revoked sites, nor for the attached peers and rootless members of its own site.
	leaks := func(at, other scenario.Endpoint) bool {
		return old(at) && (other.Is(scenario.Leaf) || m.revoked(at) || m.revoked(other) || (other.Attached() || other.Is(scenario.Office)) && at.Site.N == other.Site.N) || old(other) && other.Attached()
	}
	return !leaks(f.From, f.To) && !leaks(f.To, f.From)
}

// old reports whether the endpoint is at a site that runs 0.3.0.
func old(e scenario.Endpoint) bool { return e.Site.Has(scenario.Release3) }

// inSite reports whether both ends belong to the same site of the mesh, and the flow needs meshd.
func inSite(f scenario.Flow) bool { return f.From.SiteName == f.To.SiteName && !f.Local() }

// resetsWithdrawn reports whether a rootless member of an earlier release may have reset a connection with an attached
// peer, whose prefix is withdrawn while its gateway restarts. A leaf drops a peer whenever a session becomes idle.
func (m *Model) resetsWithdrawn(f scenario.Flow, r Result) bool {
	resets := func(member, peer scenario.Endpoint) bool {
		return member.Netstack() && !m.daemon(member).since6() && peer.Attached() && m.changesGateway(peer.Site)
	}
	isConnection := f.Established && f.Protocol == scenario.TCP
	return r.Verdict == Must && isConnection && (resets(f.From, f.To) || resets(f.To, f.From))
}

// An exclusion turns the demand r into "either".
type exclusion struct {
	reason  string
	applies func(m *Model, f scenario.Flow, r Result) bool
}

var exclusions = []exclusion{
	{"by default, a gateway imports a public range that is granted to another site", func(m *Model, f scenario.Flow, r Result) bool {
		return f.To.Is(scenario.Resolver) && r.Verdict == Must && m.meetsPublicRange(f.From) && !f.From.Site.Has(scenario.Strict)
	}},
	{"a routing rule of the host sends the packets of the LAN to the provider, and the gateway drops them", func(m *Model, f scenario.Flow, r Result) bool {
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
	{"a restored issuer of 0.5.0 has the outbound and DNS rules of its backup until it has the current ACL", func(m *Model, f scenario.Flow, r Result) bool {
		stale := func(e scenario.Endpoint) bool { return m.failsClosed(e) && !m.daemon(e).since6() }
		return r.Reason == deniedOutbound && stale(f.From) || r.Reason == deniedQuery && stale(f.To)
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
	{"up to 0.5.0, a withdrawn LAN may still send to the attached peers of its site", func(m *Model, f scenario.Flow, _ Result) bool {
		return m.sites[f.From.Site.N].withdrawn && inSite(f) && (f.From.Attached() || f.To.Attached()) && !m.daemon(f.From).since6()
	}},
	{"up to 0.5.0, a gateway takes an open flow of its attached peer for inbound while the destination has no route", func(m *Model, f scenario.Flow, r Result) bool {
		lostRoute := f.To.Attached() && m.changesGateway(f.To.Site)
		return r.Verdict == Must && f.Established && f.From.Attached() && lostRoute && !m.daemon(f.From).since6()
	}},
	{"up to 0.5.0, a rootless member that drops any peer resets its connections to a withdrawn prefix", (*Model).resetsWithdrawn},
	{"a leaf opens no new session while it reaches no gateway of its organisation", func(m *Model, f scenario.Flow, r Result) bool {
		homeless := func(e scenario.Endpoint) bool {
			s := m.sites[e.Site.N]
			return e.Is(scenario.Leaf) && e.Site.Has(scenario.OwnOrg) && (s.cut || m.daemons[m.Active(e.Site)].down)
		}
		return r.Verdict == Must && !f.Established && (homeless(f.From) || homeless(f.To))
	}},
	{"0.4.0 may give the first IPv6 packet to a mapped LAN a wrong checksum", func(m *Model, f scenario.Flow, r Result) bool {
		mapped := f.To.Site.Has(scenario.Mapped) && f.To.Is(scenario.Host, scenario.Gateway)
		return mapped && m.daemon(f.To).runs4() && f.Protocol == scenario.ICMP && f.Family == 1 && r.Reason == Allowed
	}},
	{"0.3.0 refuses the certificates of leaves", func(_ *Model, f scenario.Flow, _ Result) bool {
		return f.From.Is(scenario.Leaf) && old(f.To) || old(f.From) && f.To.Is(scenario.Leaf)
	}},
	{"0.3.0 neither filters nor always routes between a site's LAN, attached peers and rootless members", func(_ *Model, f scenario.Flow, r Result) bool {
		// A container's connection ends with its masqueraded conntrack entry, which a restart deletes.
		routed := !f.From.Site.Has(scenario.Pair) && !f.From.Is(scenario.Office, scenario.Container) && !f.To.Is(scenario.Office)
		return old(f.To) && inSite(f) && !f.To.Is(scenario.Ephemeral) && (r.Reason == Denied || r.Verdict == Must && !routed)
	}},
	{"a restart of 0.3.0 deletes the masqueraded conntrack entries of containers", func(m *Model, f scenario.Flow, r Result) bool {
		restarted := m.last.Site.N == f.From.Site.N && m.last.Op.Is(scenario.Restart, scenario.Restore)
		return restarted && old(f.From) && f.From.Is(scenario.Container) && f.Established && r.Reason == Allowed
	}},
	{"0.3.0 lets a guest network in, and keeps a mapped site's published ports closed", func(_ *Model, f scenario.Flow, r Result) bool {
		closed := f.To.Is(scenario.Container) && f.To.Site.Has(scenario.Mapped) && r.Reason == Allowed
		return old(f.From) && f.From.Is(scenario.Guest) && !f.To.Is(scenario.Resolver) || old(f.To) && closed
	}},
	{"0.3.0 gives containers and a mapped site's phones no usable DNS answers, and applies no address rule to a member's name", func(_ *Model, f scenario.Flow, r Result) bool {
		noAnswer := f.From.Is(scenario.Container) || f.From.Attached() && f.From.Site.Has(scenario.Mapped)
		return f.Query != "" && old(f.From) && noAnswer && r.Verdict == Must || f.Overlay() && old(f.To)
	}},
	{"0.3.0 guesses the direction of an established flow from its ports", func(m *Model, f scenario.Flow, r Result) bool {
		guessed := f.Protocol == scenario.UDP || f.LowPort || f.Port >= 32768 || f.From.Netstack()
		hasACL := len(m.daemon(f.From).policy.rules) > 0
		return f.Established && guessed && (old(f.To) && r.Reason == Denied || old(f.From) && r.Reason == Allowed && hasACL)
	}},
	{"0.3.0 applies no new ACL to the open connections from an endpoint that has a bypass route", func(_ *Model, f scenario.Flow, r Result) bool {
		// Containers have the LAN address of their gateway, which is one of that gateway's endpoints.
		return f.Established && old(f.To) && r.Reason == Denied && f.From.Is(scenario.Container)
	}},
	{"0.3.0 does not notice that a restore has rolled the ACL back", func(m *Model, f scenario.Flow, r Result) bool {
		return old(f.To) && r.Reason == Denied && m.failsClosed(f.To)
	}},
}
