package model

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// Policy is what an organisation has signed. The zero value is the file with which its operator first opens it to all others.
type Policy struct {
	Version int
	Lines   []string
	Deny    bool
	Imports []scenario.Import // nil for all

	rules   []*rule
	holders map[netip.Prefix]int
}

// denyOthers returns the rules that stand for strict, and for the default verdict "deny".
func denyOthers(org string) []*rule {
	return parseRules("allow from org:"+org+" to any", "deny from any to any")
}

// sign makes p the next policy of a site's organisation. An allow rule for the address of a laptop is bound to that
// laptop for as long as each policy has such a rule.
func (m *Model) sign(s scenario.Site, p Policy) {
	p.Version++
	p.rules = parseRules(p.Lines...)
	if p.Deny {
		p.rules = append(p.rules, denyOthers(s.Org())...)
	}
	earlier := p.holders
	p.holders = make(map[netip.Prefix]int)
	for _, r := range p.rules {
		remote := r.from
		if r.scope == outbound {
			remote = r.to
		}
		for i, word := range remote {
			if r.allow && word.prefix.IsSingleIP() {
				remote[i].holder = cmp.Or(earlier[word.prefix], m.holderOf(word.prefix.Addr()))
				p.holders[word.prefix] = remote[i].holder
			}
		}
	}
	m.signed[s.Org()] = p
	m.sites[s.N].restored = false
	m.CatchUp()
}

func (m *Model) holderOf(addr netip.Addr) int {
	for _, d := range m.daemons {
		if d.Is(scenario.PoolLaptop) && d.Mesh[0] == addr && !d.absent && !m.revoked(d.Endpoint) {
			return d.joins
		}
	}
	return 0
}

// setLocalRules sets the rules of meshd.yaml. In an allow rule, a plain site name is a site of the own organisation.
func (d *daemon) setLocalRules(lines []string) {
	d.local = parseRules(lines...)
	for _, r := range d.local {
		if from := &r.from[0]; r.allow && from.site != "" {
			from.org = cmp.Or(from.org, d.Site.Org())
		}
	}
}

// decide returns the rule that decides, or nil: the first match among the local rules, the signed rules and those of
// strict. A local rule that allows does not exempt from a document.
func (d *daemon) decide(matches func(*rule) bool) *rule {
	first := func(rules []*rule) *rule {
		if i := slices.IndexFunc(rules, matches); i >= 0 {
			return rules[i]
		}
		return nil
	}
	local := first(d.local)
	if local != nil && !local.allow {
		return local
	}
	return cmp.Or(first(d.policy.rules), local, first(d.strict))
}

func (d *daemon) allows(matches func(*rule) bool) bool {
	r := d.decide(matches)
	return r == nil || r.allow
}

// enforcer returns the meshd that applies the inbound or the outbound rules to a flow, or nil.
func (m *Model) enforcer(f scenario.Flow, s scope) *daemon {
	sender := m.daemon(f.From)
	switch {
	case s == outbound && f.From.Site.Org() == f.To.Site.Org():
		return nil
	case s == outbound, inSite(f) && f.From.Attached() && !f.To.Member():
		return sender
	}
	return m.daemon(f.To)
}

// packet returns a flow as the rules of a meshd see it.
func (m *Model) packet(f scenario.Flow, s scope) *packet {
	endOf := func(e scenario.Endpoint, addr netip.Addr, overlay bool) end {
		result := end{org: e.Site.Org(), site: e.SiteName, addrs: scenario.Addrs{addr}, internet: e.Is(scenario.Internet)}
		if overlay {
			result.addrs = e.Mesh
		}
		result.holder = m.daemon(e).joins
		return result
	}
	return &packet{s, endOf(f.From, m.Source(f), f.OverlaySource()), endOf(f.To, f.To.Mesh[f.Family], f.Overlay()), f.Protocol, int(f.Port)}
}

// allows reports whether the inbound or the outbound rules allow a flow.
func (m *Model) allows(f scenario.Flow, s scope) bool {
	d := m.enforcer(f, s)
	if d == nil {
		return true
	}
	p := m.packet(f, s)
	return d.allows(func(r *rule) bool { return r.matches(p) })
}

// Source returns the source address that a flow has in the mesh. docs/routing.md has that of containers.
func (m *Model) Source(f scenario.Flow) netip.Addr {
	s := f.From.Site
	switch {
	case !f.From.Is(scenario.Container):
	case m.usesAttachedPrefix(f.From) && s.Has(scenario.Client):
		return s.Addrs(scenario.ClientSubnet, 1)[0]
	case m.usesAttachedPrefix(f.From):
		return s.Addrs(scenario.RouterSubnet, 0)[0]
	case m.paired(s):
	case s.Has(scenario.WholeLAN):
		return s.Addrs(scenario.LANSubnet, 0)[0]
	case m.announcesManagementSubnet(s): // the only whole subnet that the site announces
		return s.Addrs(scenario.ManagementSubnet, 0)[0]
	}
	return f.From.Mesh[f.Family]
}

// announcesManagementSubnet reports whether the gateway announces its management network, and is connected to that network.
// A file grants the same prefix to a gateway that has no such interface.
func (m *Model) announcesManagementSubnet(s scenario.Site) bool {
	connected := m.scenario.Has(scenario.LaterGrant, s.N)
	return connected && m.announced(scenario.Endpoint{Kind: scenario.Management, Site: s})
}

// usesAttachedPrefix reports whether the endpoint is a container whose gateway announces the prefix of an OpenVPN
// router or server, but no LAN.
func (m *Model) usesAttachedPrefix(e scenario.Endpoint) bool {
	hasOpenVPN := e.Site.Has(scenario.Router) || e.Site.Has(scenario.Client)
	return e.Is(scenario.Container) && m.sites[e.Site.N].withdrawn && hasOpenVPN && !e.Site.Has(scenario.AtStandby)
}
