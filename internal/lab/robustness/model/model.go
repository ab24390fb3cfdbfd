// Package model says for each flow of a scenario whether it must pass, must not pass, or may do either. It is written from
// the manual, and imports nothing of the product.
package model

import (
	"slices"

	"github.com/planetmesh/planetmesh/internal/lab/robustness/scenario"
)

// Verdict is what the model demands.
type Verdict string

// The verdicts.
const (
	Must    Verdict = "must"
	MustNot Verdict = "must not"
	Either  Verdict = "either"
)

// Result is a verdict with its reason.
type Result struct {
	Verdict Verdict
	Reason  string
}

// site is what the operations have done to a site.
type site struct {
	granted   bool  // the management network is granted
	unknownTo []int // the sites that were revoked before that grant
	withdrawn bool
	revoked   bool
	down      bool // meshd of the preferred gateway
	drained   bool
	cut       bool
	restored  bool // the only issuer of the site's organisation has lost the current ACL
	backup    []string
}

// Model is the state of a mesh after the steps that it was given.
type Model struct {
	daemons        map[string]scenario.Endpoint // each meshd, by name; a gateway is of the kind Gateway
	sites          map[int]*site
	signed         map[string][]string // the last ACL of each organisation
	enforced       map[string][]string // the ACL of each meshd
	publicGranted  bool
	changedGateway int // the site whose gateway the last step has replaced, or 0
}

// New returns the model of a scenario before its first event.
func New(sc scenario.Scenario) *Model {
	m := &Model{
		daemons: make(map[string]scenario.Endpoint), sites: map[int]*site{0: {}},
		signed: make(map[string][]string), enforced: make(map[string][]string),
	}
	for _, s := range sc.AllSites() {
		m.sites[s.N] = new(site)
		for _, name := range s.Gateways() {
			m.daemons[name] = scenario.Endpoint{Name: name, Kind: scenario.Gateway, Site: s, SiteName: s.Name(), Daemon: name}
		}
	}
	for _, e := range sc.Endpoints() {
		if e.Member() {
			m.daemons[e.Name] = e
		}
	}
	return m
}

// Apply changes the state by one step.
func (m *Model) Apply(step scenario.Step) {
	s, preferred := m.sites[step.Site.N], step.Site.Gateways()[0]
	m.changedGateway = 0
	if slices.Contains([]scenario.Op{
		scenario.Restart, scenario.Restore, scenario.Kill, scenario.Start, scenario.Drain, scenario.Undrain, scenario.Cut, scenario.Heal,
	}, step.Op) {
		m.changedGateway = step.Site.N
	}
	switch step.Op {
	case scenario.SetACL:
		// DNS queries stay allowed, so that a flow by name has the verdict of the flow by address.
		m.signed[step.Site.Org()], s.restored = slices.Concat([]string{"allow from any to any udp 53"}, step.Rules), false
		m.CatchUp()
	case scenario.Backup:
		s.backup = m.enforced[preferred]
	case scenario.Restore:
		m.enforced[preferred], s.restored = s.backup, step.Site.Has(scenario.OwnOrg)
	case scenario.Grant:
		s.granted = true
		for n, other := range m.sites {
			if other.revoked {
				s.unknownTo = append(s.unknownTo, n)
			}
		}
	case scenario.Revoke:
		s.revoked = true
	case scenario.GrantPublic, scenario.ReleasePublic:
		m.publicGranted = step.Op == scenario.GrantPublic
	case scenario.Withdraw, scenario.Announce:
		s.withdrawn = step.Op == scenario.Withdraw
	case scenario.Kill, scenario.Start:
		s.down = step.Op == scenario.Kill
	case scenario.Drain, scenario.Undrain:
		s.drained = step.Op == scenario.Drain
	case scenario.Cut, scenario.Heal:
		s.cut = step.Op == scenario.Cut
	}
}

// CatchUp gives each meshd the ACL of its organisation, unless a partition separates that meshd from the issuer. After a
// restore or a partition, the mesh does so by itself at any time.
func (m *Model) CatchUp() {
	for name, d := range m.daemons {
		if issuer := d.Site.Issuer(); name == issuer || !m.cut(d) && !m.cut(m.daemons[issuer]) {
			m.enforced[name] = m.signed[d.Site.Org()]
		}
	}
}

// Signed returns the lines of the last ACL of an organisation.
func (m *Model) Signed(org string) []string { return m.signed[org] }

// Reports returns the lines of the ACL that a meshd must report, if that meshd runs and is connected.
func (m *Model) Reports(daemon string) (rules []string, known bool) {
	d := m.daemons[daemon]
	return m.enforced[daemon], m.connected(d) && !m.failsClosed(d)
}

// Active returns the gateway that forwards for the LAN of a site.
func (m *Model) Active(s scenario.Site) string {
	if state := m.sites[s.N]; s.Has(scenario.Pair) && (state.down || state.drained) {
		return s.Gateways()[1]
	}
	return s.Gateways()[0]
}

// Health returns whether "meshd health" succeeds on a gateway, without and with --prefix of the LAN.
func (m *Model) Health(gateway string) (plain, withPrefix Verdict) {
	d := m.daemons[gateway]
	s, preferred := m.sites[d.Site.N], gateway == d.Site.Gateways()[0]
	plain, withPrefix = Must, Must
	if gateway != m.Active(d.Site) {
		withPrefix = MustNot
	}
	switch {
	case m.down(d):
		return MustNot, MustNot
	case s.revoked:
		// A revoked organisation is not told, so its gateways may still answer each other.
		if d.Site.Has(scenario.OwnOrg) {
			return Either, Either
		}
		return MustNot, MustNot
	case s.cut && d.Site.Has(scenario.Pair), m.failsClosed(d): // the gateways of a pair may reach each other in the LAN
		return Either, Either
	case s.cut:
		return MustNot, Either
	case s.withdrawn:
		return Must, MustNot
	case s.drained && preferred:
		return MustNot, MustNot
	}
	return plain, withPrefix
}

// Evaluator returns the meshd whose "policy test" must agree with the packets of a flow, or the empty string.
func (m *Model) Evaluator(f scenario.Flow) string {
	at := m.daemon(f.To)
	if f.To.Is(scenario.Ephemeral, scenario.Leaf) { // an ephemeral member has no right to this request
		at = f.To.Site.Issuer()
	}
	// The command judges all addresses of a site's name together, and 0.3.0 allows everything inside a site.
	several := f.Overlay() && (f.From.Is(scenario.Office) || f.From.Mesh[1].IsValid() || f.To.Mesh[1].IsValid())
	if _, connected := m.Reports(at); !connected || several || old(f.To) && inSite(f) {
		return ""
	}
	return at
}

// daemon returns the meshd that forwards and filters for an endpoint.
func (m *Model) daemon(e scenario.Endpoint) string {
	if e.Daemon == "" || e.Is(scenario.Gateway, scenario.Container) {
		return m.Active(e.Site)
	}
	return e.Daemon
}

func (m *Model) connected(e scenario.Endpoint) bool { return !m.down(e) && !m.cut(e) && !m.revoked(e) }

// cut reports whether the endpoint needs an uplink that is cut. Members have their own uplinks.
func (m *Model) cut(e scenario.Endpoint) bool { return m.sites[e.Site.N].cut && !e.Member() }

// down reports whether the meshd d is killed.
func (m *Model) down(d scenario.Endpoint) bool {
	return m.sites[d.Site.N].down && d.Name == d.Site.Gateways()[0]
}

// daemonDown reports whether the meshd that forwards for the endpoint is killed.
func (m *Model) daemonDown(e scenario.Endpoint) bool { return m.down(m.daemons[m.daemon(e)]) }

// revoked reports whether the endpoint belongs to a revoked site, or to a revoked organisation.
func (m *Model) revoked(e scenario.Endpoint) bool {
	return m.sites[e.Site.N].revoked && (e.SiteName == e.Site.Name() || e.Site.Has(scenario.OwnOrg))
}

// announced reports whether other sites have a route to the endpoint. A later grant is announced by default only, and the
// gateways of a pair have a list of prefixes to announce.
func (m *Model) announced(e scenario.Endpoint) bool {
	s := m.sites[e.Site.N]
	switch {
	case e.Is(scenario.Management):
		return s.granted && !s.withdrawn && !e.Site.Has(scenario.Strict) && !e.Site.Has(scenario.Pair)
	case e.Is(scenario.Host, scenario.Gateway, scenario.Container):
		return !s.withdrawn
	}
	return true
}

// failsClosed reports whether the meshd of the endpoint may deny all new connections, because its issuer was restored.
func (m *Model) failsClosed(e scenario.Endpoint) bool {
	return m.sites[e.Site.N].restored && m.daemon(e) == e.Site.Issuer()
}
