// Package model says for each flow of a scenario whether it must pass, must not pass, or may do either. It is written from
// the manual, and imports nothing of the product.
package model

import (
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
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
	drained   bool
	cut       bool
	diverted  bool // a route or a routing rule sends the packets of the LAN to the provider
	restored  bool // the first issuer of the site's organisation has lost the current ACL
	backup    Policy
	confirmed Policy // to which a file is rolled back

	failedOver      bool // the preferred gateway may have been the standby
	domainWithdrawn bool
	clientRevoked   bool
	phoneLost       bool
	phoneRestored   bool // the gateway has the key of its backup until it hears from a peer
}

// daemon is the state of a meshd. A gateway is of the kind Gateway.
type daemon struct {
	scenario.Endpoint
	absent   bool // it has not joined yet, or was stopped for good
	down     bool
	retired  bool // it was stopped for good, and is a member until its successor runs
	upgraded bool
	removed  bool // revoked without its site
	issuer   bool
	joins    int // how many machines have had its name
	policy   Policy
	local    []*rule
	strict   []*rule
	accept   []scenario.Import

	unknownTo []int // the sites that have got a new machine since this ephemeral member was revoked
}

func (d *daemon) runsLastRelease() bool { return d.Site.Has(scenario.Released) && !d.upgraded }

// Model is the state of a mesh after the steps that it was given.
type Model struct {
	scenario      scenario.Scenario
	daemons       map[string]*daemon
	sites         map[int]*site
	signed        map[string]Policy // the last policy of each organisation
	publicGranted bool
	exitWithdrawn bool
	last          scenario.Step
	standIn       *daemon // if not nil, this gateway forwards in place of the active gateway of its site
}

// New returns the model of a scenario before its first event.
func New(sc scenario.Scenario) *Model {
	m := &Model{scenario: sc, daemons: make(map[string]*daemon), sites: map[int]*site{0: {}}, signed: make(map[string]Policy)}
	for _, s := range sc.AllSites() {
		m.sites[s.N] = new(site)
		for _, name := range s.Gateways() {
			m.add(scenario.Endpoint{Name: name, Kind: scenario.Gateway, Site: s, SiteName: s.Name(), Daemon: name})
		}
	}
	for _, e := range sc.Endpoints() {
		if e.Member() {
			m.add(e)
		}
	}
	return m
}

func (m *Model) add(e scenario.Endpoint) {
	d := &daemon{Endpoint: e, joins: 1, issuer: e.Name == e.Site.Issuer()}
	d.absent = m.scenario.Has(scenario.LaterJoin, e.Site.N) || m.laterStandby(d)
	if e.Site.Has(scenario.Strict) && e.Site.Hardened(e.Name) {
		d.strict = denyOthers(e.Site.Org())
	}
	m.daemons[e.Name] = d
}

func (m *Model) laterStandby(d *daemon) bool {
	return m.scenario.Has(scenario.LaterStandby, d.Site.N) && d.Name == d.Site.LastGateway()
}

// Apply changes the state by one step.
func (m *Model) Apply(step scenario.Step) {
	m.last = step
	m.applyToPolicy(step)
	m.applyToSite(step)
	for _, d := range m.daemons {
		if d.Site.N == step.Site.N {
			m.applyToDaemon(step, d)
		}
		if bringsNewState(step.Op) && d.Is(scenario.Ephemeral, scenario.Leaf) && m.revoked(d.Endpoint) {
			d.unknownTo = append(d.unknownTo, step.Site.N)
		}
	}
}

// bringsNewState reports whether a machine of the site starts without knowledge of the mesh's recent past.
func bringsNewState(op scenario.Op) bool {
	return op.Is(scenario.Restore, scenario.JoinSite, scenario.JoinStandby, scenario.Replace)
}

func (m *Model) applyToPolicy(step scenario.Step) {
	p := m.signed[step.Site.Org()]
	switch step.Op {
	case scenario.SetACL, scenario.SetACLAtSecond:
		p.Lines = step.Event.Rules
	case scenario.ApplyDocument:
		p.Lines = step.Event.Rules
		p.Deny = step.Event.Deny
		p.Imports = step.Event.Imports
	case scenario.ApplyUnconfirmed, scenario.ApplyFile, scenario.ApplyAndKill:
		m.sites[step.Site.N].confirmed = p
		p.Lines = step.Event.Rules
	case scenario.RollBack:
		m.signed[step.Site.Org()] = m.sites[step.Site.N].confirmed
		m.CatchUp()
		return
	case scenario.AddIssuer: // the file is applied again
	default:
		return
	}
	m.sign(step.Site, p)
}

func (m *Model) applyToSite(step scenario.Step) {
	s := m.sites[step.Site.N]
	preferred := m.daemons[step.Site.Gateways()[0]]
	last := m.daemons[step.Site.LastGateway()]
	if step.Op.MovesTraffic() {
		s.failedOver = true
	}
	switch step.Op {
	case scenario.Backup:
		s.backup = preferred.policy
	case scenario.Restore:
		s.restored = step.Site.Has(scenario.OwnOrg) && s.backup.Version != preferred.policy.Version
		preferred.policy = s.backup
		s.phoneRestored = true
	case scenario.RollBack:
		s.granted = false
	case scenario.Grant, scenario.ApplyUnconfirmed, scenario.ApplyFile, scenario.ApplyAndKill:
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
	case scenario.ReleaseExit, scenario.GrantExit:
		m.exitWithdrawn = step.Op == scenario.ReleaseExit
	case scenario.ReleaseDomain:
		s.domainWithdrawn = true
	case scenario.AddIssuer:
		last.issuer = true
	case scenario.RemoveIssuer:
		last.removed = true
	case scenario.Retire:
		last.absent = true
		last.retired = true
		last.issuer = false
	case scenario.JoinStandby, scenario.Replace:
		last.absent = false
		last.retired = false
	case scenario.RemoveMember:
		m.daemons[m.scenario.FirstMember(step.Site).Name].removed = true
	case scenario.JoinNextLaptop:
		laptop := m.daemons[m.scenario.FirstMember(step.Site).Name]
		laptop.removed = false
		laptop.joins++
	case scenario.RevokeClient:
		s.clientRevoked = true
	case scenario.NewPhoneKey, scenario.ConnectPhone:
		s.phoneLost = step.Op == scenario.NewPhoneKey
	case scenario.Withdraw, scenario.Announce:
		s.withdrawn = step.Op == scenario.Withdraw
	case scenario.Kill, scenario.Stop, scenario.Start:
		preferred.down = step.Op != scenario.Start
	case scenario.Drain, scenario.Undrain:
		s.drained = step.Op == scenario.Drain
	case scenario.Cut, scenario.Heal:
		s.cut = step.Op == scenario.Cut
	case scenario.Divert, scenario.Undivert, scenario.PushRoutes, scenario.ExpireRoutes:
		s.diverted = step.Op.Is(scenario.Divert, scenario.PushRoutes)
	}
}

func (m *Model) applyToDaemon(step scenario.Step, d *daemon) {
	switch {
	case step.Op == scenario.JoinSite:
		d.absent = m.laterStandby(d)
	case step.Op == scenario.SetLocalRules && d.Site.Hardened(d.Name):
		d.setLocalRules(step.Event.Rules)
	case step.Op.Is(scenario.ApplyFile, scenario.ApplyAndKill) && d.Is(scenario.Ephemeral):
		d.removed = true
	case step.Op == scenario.Upgrade && d.Is(scenario.Gateway):
		d.upgraded = true
	case step.Op == scenario.Accept:
		d.accept = step.Event.Imports
	case step.Op == scenario.AcceptAll:
		d.accept = nil
	}
}

// CatchUp gives each meshd the ACL of its organisation, unless a partition separates that meshd from the issuer. After a
// restore or a partition, the mesh does so by itself at any time.
func (m *Model) CatchUp() {
	for _, s := range m.sites {
		s.phoneRestored = false
	}
	for _, d := range m.daemons {
		issuer := m.daemons[d.Site.Issuer()]
		if d == issuer || !m.cut(d.Endpoint) && !m.cut(issuer.Endpoint) && !m.revoked(d.Endpoint) {
			d.policy = m.signed[d.Site.Org()]
		}
	}
}

// Signed returns the last policy of an organisation.
func (m *Model) Signed(org string) Policy { return m.signed[org] }

// FileVersion returns the version of the rules in the file that an event at a site applies.
func (m *Model) FileVersion(s scenario.Site) int { return m.sites[s.N].confirmed.Version + 1 }

// Issuers returns the names of an organisation's issuers.
func (m *Model) Issuers(org string) (names []string) {
	for name, d := range m.daemons {
		if d.issuer && d.Site.Org() == org && !m.revoked(d.Endpoint) {
			names = append(names, name)
		}
	}
	return names
}

// Reports returns the policy that a meshd must report, if that meshd runs and is connected.
func (m *Model) Reports(name string) (p Policy, known bool) {
	d := m.daemons[name]
	return d.policy, m.Connected(name) && !m.failsClosed(d.Endpoint)
}

// Connected reports whether a meshd is a member of the mesh, runs and has its uplink.
func (m *Model) Connected(name string) bool {
	d := m.daemons[name]
	return !d.absent && !d.down && !m.cut(d.Endpoint) && !m.revoked(d.Endpoint)
}

// Active returns the gateway that forwards for the LAN of a site.
func (m *Model) Active(s scenario.Site) string {
	preferred := s.Gateways()[0]
	switch {
	case m.standIn != nil && m.standIn.Site.N == s.N:
		return m.standIn.Name
	case s.Has(scenario.Pair) && (m.daemons[preferred].down || m.sites[s.N].drained):
		return s.LastGateway()
	}
	return preferred
}

// paired reports whether the site has a second gateway now.
func (m *Model) paired(s scenario.Site) bool {
	standby := m.daemons[s.LastGateway()]
	return s.Has(scenario.Pair) && !standby.absent && !standby.removed
}

// changesGateway reports whether another gateway or process may have forwarded for the site during the last step.
func (m *Model) changesGateway(s scenario.Site) bool {
	return m.last.Site.N == s.N && m.last.Op.MovesTraffic()
}

// Health returns whether "meshd health" succeeds on a gateway, without and with --prefix of the LAN.
func (m *Model) Health(gateway string) (plain, withPrefix Verdict) {
	d := m.daemons[gateway]
	plain, withPrefix = m.ownHealth(d)
	if !d.runsLastRelease() && m.missesMember(d) { // The last release is content with one other site.
		plain = MustNot
	}
	// The last release blames a firewall for the exit's replies to an attached peer that is away.
	if s := m.sites[d.Site.N]; d.runsLastRelease() && d.Site.Has(scenario.ViaExit) && (s.phoneLost || s.clientRevoked) {
		return Either, Either
	}
	return plain, withPrefix
}

// ownHealth is Health for a gateway that misses no member.
func (m *Model) ownHealth(d *daemon) (plain, withPrefix Verdict) {
	s, preferred := m.sites[d.Site.N], d.Name == d.Site.Gateways()[0]
	plain, withPrefix = Must, Must
	if d.Name != m.Active(d.Site) {
		withPrefix = MustNot
	}
	switch {
	case d.down, d.absent, d.removed:
		return MustNot, MustNot
	case s.revoked:
		// A revoked organisation is not told, so its gateways may still answer each other.
		if d.Site.Has(scenario.OwnOrg) {
			return Either, Either
		}
		return MustNot, MustNot
	case s.diverted: // health fails only while packets are dropped
		return Either, Either
	case s.cut && d.Site.Has(scenario.Pair), m.failsClosed(d.Endpoint): // the gateways of a pair may reach each other in the LAN
		return Either, Either
	case s.cut:
		return MustNot, Either
	case m.exitWithdrawn && d.Site.Has(scenario.ViaExit):
		return MustNot, withPrefix
	case s.withdrawn:
		return plain, MustNot
	case s.drained && preferred:
		return MustNot, MustNot
	}
	return plain, withPrefix
}

// missesMember reports whether another gateway of the organisation is out of reach. Members without a LAN do not count,
// because they may be off.
func (m *Model) missesMember(d *daemon) bool {
	for _, other := range m.daemons {
		hasJoined := !other.absent || other.retired
		isMember := hasJoined && !m.revoked(other.Endpoint)
		isExpected := isMember && other != d && other.Is(scenario.Gateway) && other.Site.Org() == d.Site.Org()
		isOff := other.down || other.retired
		eitherIsCut := m.cut(other.Endpoint) || m.cut(d.Endpoint)
		sharesLAN := other.Site.N == d.Site.N
		if isExpected && (isOff || eitherIsCut && !sharesLAN) {
			return true
		}
	}
	return false
}

// Evaluator returns the meshd whose "policy test" must agree with the packets of a flow, or the empty string.
func (m *Model) Evaluator(f scenario.Flow) string {
	if !f.To.InMesh() && !f.To.Is(scenario.Internet) {
		return ""
	}
	at := m.enforcer(f, inbound).Name
	if f.To.Is(scenario.Ephemeral, scenario.Leaf) { // an ephemeral member has no right to this request
		at = f.To.Site.Issuer()
	}
	// The issuer that answers for an ephemeral member may know no route to the source.
	if !f.OverlaySource() && !m.daemons[at].importsRoute(f.From.Site, m.Source(f)) {
		return ""
	}
	// The command judges all addresses of a site's name together.
	several := f.Overlay() && (f.From.Is(scenario.Office) || f.From.Mesh[1].IsValid() || f.To.Mesh[1].IsValid())
	if _, connected := m.Reports(at); !connected || several {
		return ""
	}
	return at
}

// daemon returns the meshd that forwards and filters for an endpoint.
func (m *Model) daemon(e scenario.Endpoint) *daemon {
	if e.Daemon == "" || e.Is(scenario.Gateway, scenario.Container) {
		return m.daemons[m.Active(e.Site)]
	}
	return m.daemons[e.Daemon]
}

// cut reports whether the endpoint needs an uplink that is cut. Members have their own uplinks.
func (m *Model) cut(e scenario.Endpoint) bool { return m.sites[e.Site.N].cut && !e.Member() }

// lost reports whether the endpoint is an attached peer whose key the gateway refuses.
func (m *Model) lost(e scenario.Endpoint) bool {
	s := m.sites[e.Site.N]
	return e.Is(scenario.Phone) && s.phoneLost && !s.phoneRestored || e.Is(scenario.Client) && s.clientRevoked
}

// revoked reports whether the endpoint, its site or its organisation is revoked.
func (m *Model) revoked(e scenario.Endpoint) bool {
	if d := m.daemons[e.Name]; d != nil && d.removed {
		return true
	}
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
	return m.sites[e.Site.N].restored && m.daemon(e).Name == e.Site.Issuer()
}
