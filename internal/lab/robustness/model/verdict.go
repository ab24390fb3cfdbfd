package model

import (
	"slices"

	"github.com/planetmesh/planetmesh/internal/lab/robustness/scenario"
)

// The reasons for which the test also checks the claims of the product.
const (
	Allowed      = "the ACL allows the flow"
	Denied       = "the ACL denies the flow"
	NotAnnounced = "an end is not announced"
	Cut          = "an uplink is cut"
	Revoked      = "an end is revoked"
)

// Verdict returns what the model demands of a flow.
func (m *Model) Verdict(f scenario.Flow) Result {
	r := m.demand(f)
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
	case f.Local(), f.To.Is(scenario.StaticRoute), f.To.Is(scenario.Resolver) && !m.cut(f.From):
		return Result{Must, "the flow works without meshd"}
	case either(m.cut):
		return Result{MustNot, Cut}
	case !f.From.InMesh():
		return Result{MustNot, "the source is outside the mesh"}
	case either(m.revoked):
		return Result{MustNot, Revoked}
	case either(m.daemonDown):
		return Result{MustNot, "the meshd of an end is down"}
	case !m.announced(f.From) || !m.announced(f.To):
		return Result{MustNot, NotAnnounced}
	case f.ByName && f.From.Is(scenario.Leaf) && !f.To.Member() && f.To.Site.Has(scenario.Strict):
		return Result{MustNot, "a strict gateway gives ephemeral members no host names"}
	case !m.allows(m.daemon(f.To), f):
		return Result{MustNot, Denied}
	}
	return Result{Must, Allowed}
}

// Encrypted reports whether the payload of a flow must stay off the underlay. Packets for a network that was never granted
// follow the default route, as without meshd. A revoked site learns of no further grant.
func (m *Model) Encrypted(f scenario.Flow) bool {
	if to := m.sites[f.To.Site.N]; f.To.Is(scenario.Resolver) || f.To.Is(scenario.Management) && (!to.granted || slices.Contains(to.unknownTo, f.From.Site.N)) {
		return false
	}
	// 0.3.0 has no unreachable route for leaves and revoked sites, nor for the attached peers and rootless members of its own site.
	leaks := func(at, other scenario.Endpoint) bool {
		return old(at) && (other.Is(scenario.Leaf) || m.revoked(at) || m.revoked(other) || (other.Attached() || other.Is(scenario.Office)) && at.Site.N == other.Site.N) || old(other) && other.Attached()
	}
	return !leaks(f.From, f.To) && !leaks(f.To, f.From)
}

// old reports whether the endpoint is at a site that runs 0.3.0.
func old(e scenario.Endpoint) bool { return e.Site.Has(scenario.Released) }

// inSite reports whether both ends belong to the same site of the mesh, and the flow needs meshd.
func inSite(f scenario.Flow) bool { return f.From.SiteName == f.To.SiteName && !f.Local() }

// An exclusion turns the demand r into "either". docs/dev/robustness.md lists all exclusions.
type exclusion struct {
	reason  string
	applies func(m *Model, f scenario.Flow, r Result) bool
}

var exclusions = []exclusion{
	{"by default, a gateway imports a public range that is granted to another site", func(m *Model, f scenario.Flow, r Result) bool {
		throughGateway := f.From.Site.Has(scenario.IsRouter) || f.From.Is(scenario.Container)
		return f.To.Is(scenario.Resolver) && m.publicGranted && throughGateway && f.From.Site.N != scenario.Hub.N && !f.From.Site.Has(scenario.Strict)
	}},
	{"a gateway that begins to announce a range deletes the conntrack entries of masqueraded connections to that range", func(m *Model, f scenario.Flow, _ Result) bool {
		return f.To.Is(scenario.Resolver) && m.publicGranted && f.Established && f.From.Site.N == scenario.Hub.N
	}},
	{"peers accept a LAN's addresses only from its active gateway, so not from the services and containers of a standby", func(m *Model, f scenario.Flow, r Result) bool {
		onStandby := func(e scenario.Endpoint) bool {
			return e.Is(scenario.Gateway, scenario.Container) && e.Daemon != m.Active(e.Site)
		}
		return (r.Reason == Allowed || inSite(f)) && (onStandby(f.From) || onStandby(f.To))
	}},
	{"a masqueraded connection depends on the address and the NAT table of one gateway", func(m *Model, f scenario.Flow, r Result) bool {
		return f.Established && f.Masqueraded() && r.Verdict == Must && m.changedGateway == f.To.Site.N
	}},
	{"after a partition, the standby may still have an older ACL", func(m *Model, f scenario.Flow, r Result) bool {
		inLAN := f.To.Is(scenario.Host, scenario.Gateway, scenario.Container)
		return r.Reason == Denied && inLAN && slices.ContainsFunc(f.To.Site.Gateways(), func(name string) bool { return m.allows(name, f) })
	}},
	{"a restored issuer denies new connections until it has the current ACL", func(m *Model, f scenario.Flow, r Result) bool {
		asksGateway := f.ByName && f.From.Attached() && m.failsClosed(f.From)
		return r.Reason == Allowed && (m.failsClosed(f.To) || asksGateway)
	}},
	{"without an announced LAN, containers get the network address of an attached router's prefix", func(m *Model, f scenario.Flow, r Result) bool {
		return r.Reason == NotAnnounced && f.From.Is(scenario.Container) && f.From.Site.Has(scenario.Router) && m.announced(f.To)
	}},
	{"a revoked site may still forward between its own hosts and attached peers", func(m *Model, f scenario.Flow, r Result) bool {
		return r.Reason == Revoked && m.revoked(f.From) && m.revoked(f.To) && f.From.Site.N == f.To.Site.N
	}},
	{"a withdrawn LAN may stay reachable for the attached peers of its site", func(m *Model, f scenario.Flow, r Result) bool {
		attached := f.From.Attached() || f.To.Attached()
		return m.sites[f.From.Site.N].withdrawn && (inSite(f) && attached || f.ByName && f.From.Attached() && r.Verdict == Must)
	}},
	{"a leaf opens no new session while it reaches no gateway of its organisation", func(m *Model, f scenario.Flow, r Result) bool {
		homeless := func(e scenario.Endpoint) bool {
			s := m.sites[e.Site.N]
			return e.Is(scenario.Leaf) && e.Site.Has(scenario.OwnOrg) && (s.cut || s.down && !e.Site.Has(scenario.Pair))
		}
		return r.Verdict == Must && !f.Established && (homeless(f.From) || homeless(f.To))
	}},
	{"0.3.0 refuses the certificates of leaves", func(_ *Model, f scenario.Flow, _ Result) bool {
		return f.From.Is(scenario.Leaf) && old(f.To) || old(f.From) && f.To.Is(scenario.Leaf)
	}},
	{"0.3.0 neither filters nor always routes between a site's LAN, attached peers and rootless members", func(_ *Model, f scenario.Flow, r Result) bool {
		// A container's connection ends with its masqueraded conntrack entry, which a restart deletes.
		routed := !f.From.Site.Has(scenario.Pair) && !f.From.Is(scenario.Office, scenario.Container) && !f.To.Is(scenario.Office)
		return old(f.To) && inSite(f) && !f.To.Is(scenario.Ephemeral) && (r.Reason == Denied || r.Verdict == Must && !routed)
	}},
	{"0.3.0 lets a guest network in, and keeps a mapped site's published ports closed", func(_ *Model, f scenario.Flow, r Result) bool {
		closed := f.To.Is(scenario.Container) && f.To.Site.Has(scenario.Mapped) && r.Reason == Allowed
		return old(f.From) && f.From.Is(scenario.Guest) && !f.To.Is(scenario.Resolver) || old(f.To) && closed
	}},
	{"0.3.0 gives containers and a mapped site's phones no usable DNS answers, and applies no address rule to a member's name", func(_ *Model, f scenario.Flow, r Result) bool {
		noAnswer := f.From.Is(scenario.Container) || f.From.Attached() && f.From.Site.Has(scenario.Mapped)
		return f.ByName && old(f.From) && noAnswer && r.Verdict == Must || f.Overlay() && old(f.To)
	}},
	{"0.3.0 guesses the direction of an established flow from its ports", func(m *Model, f scenario.Flow, r Result) bool {
		guessed := f.Protocol == "udp" || f.LowPort || f.Port >= 32768 || f.From.Netstack()
		hasACL := len(m.enforced[m.daemon(f.From)]) > 0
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
