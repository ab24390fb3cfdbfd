package scenario

import (
	"fmt"
	"net/netip"
	"slices"
)

// Event happens at one site. A fault hits the site's preferred gateway, and a change of membership its last gateway.
type Event struct {
	Kind    Value
	Site    int
	Rules   []string `json:",omitempty"` // the ACL of the site's organisation, or the local rules of the site
	Deny    bool     `json:",omitempty"` // the document's default verdict is "deny"
	Imports []Import `json:",omitempty"` // the document's imports, or the site's accept list
}

// Import accepts a prefix or a domain.
type Import struct {
	Prefix netip.Prefix `json:",omitzero"`
	Domain string       `json:",omitempty"`
	From   string       `json:",omitempty"` // an organisation; empty for all organisations
}

// String returns the entry in YAML.
func (i Import) String() string {
	switch {
	case i.Domain != "" && i.From == "":
		return fmt.Sprintf("{domain: %s}", i.Domain)
	case i.Domain != "":
		return fmt.Sprintf("{domain: %s, from: %s}", i.Domain, i.From)
	case i.From == "":
		return fmt.Sprintf("'%v'", i.Prefix)
	}
	return fmt.Sprintf("{prefix: '%v', from: %s}", i.Prefix, i.From)
}

// Op is one command or fault.
type Op string

// The operations that events consist of.
const (
	Setup          Op = "set up the mesh"
	SetACL         Op = "set the ACL"
	SetACLAtSecond Op = "set the ACL on the second issuer"
	SetLocalRules  Op = "set local rules"
	ApplyDocument  Op = "apply a document"
	Accept         Op = "set an accept list"
	AcceptAll      Op = "remove the accept list"
	Grant          Op = "grant the management network"
	GrantPublic    Op = "grant the public resolver's range to the hub"
	ReleasePublic  Op = "release the public range"
	ReleaseExit    Op = "withdraw the hub's exit role"
	GrantExit      Op = "grant the exit role to the hub"
	ReleaseDomain  Op = "withdraw the domain"
	JoinSite       Op = "join"
	JoinStandby    Op = "add the standby"
	AddIssuer      Op = "add a second issuer"
	RemoveIssuer   Op = "revoke the second issuer"
	Retire         Op = "stop the old machine"
	Replace        Op = "start the new machine"
	RemoveMember   Op = "revoke a member"
	JoinNextLaptop Op = "add the next laptop"
	NewPhoneKey    Op = "replace the phone's key"
	ConnectPhone   Op = "connect the next phone"
	RevokeClient   Op = "add the OpenVPN client to the CRL"
	Revoke         Op = "revoke"
	Withdraw       Op = "withdraw the networks by a reload"
	Announce       Op = "announce the networks by a reload"
	Restart        Op = "restart"
	Kill           Op = "kill"
	Stop           Op = "stop"
	Boot           Op = "boot, up to the start of meshd"
	Flush          Op = "save, flush and load the ruleset"
	PushRoutes     Op = "add the DHCP routes of the provider for the hub's LAN"
	ExpireRoutes   Op = "delete those routes"
	Start          Op = "start"
	Drain          Op = "drain"
	Undrain        Op = "end the drain"
	Backup         Op = "back up"
	Restore        Op = "restore the backup"
	Cut            Op = "cut the uplinks"
	Heal           Op = "repair the uplinks"
	Divert         Op = "route the LAN's packets by a table with only a default route"
	Undivert       Op = "delete that routing rule"
	Upgrade        Op = "upgrade the gateways"

	// These files have new rules, the grant of the management network and a new pool.
	ApplyUnconfirmed Op = "apply a file that needs a confirmation"
	RollBack         Op = "let that file be rolled back"
	ApplyFile        Op = "apply a file that also deletes the pool of ephemeral members"
	ApplyAndKill     Op = "apply a file, and kill its issuer meanwhile"
	ApplyStaleFile   Op = "apply a stale file"
)

// Is reports whether the operation is one of ops.
func (op Op) Is(ops ...Op) bool { return slices.Contains(ops, op) }

// SetsRules reports whether the operation puts the rules of its event into force.
func (op Op) SetsRules() bool {
	return op.Is(SetACL, SetACLAtSecond, SetLocalRules, ApplyDocument, ApplyUnconfirmed, RollBack, ApplyFile, ApplyAndKill)
}

// MovesTraffic reports whether another gateway or process may forward for the site during the operation, or after it.
func (op Op) MovesTraffic() bool {
	return op.Is(Restart, Restore, Kill, Stop, Boot, Start, Drain, Undrain, Cut, Heal, Withdraw, Announce, JoinSite, Upgrade, ApplyAndKill)
}

// The kinds of events.
const (
	ACLChange       Value = "acl"
	LocalRules      Value = "local-rules"
	Document        Value = "document"
	AcceptList      Value = "accept"
	LaterGrant      Value = "grant"
	PublicGrant     Value = "public-grant"
	WithdrawnExit   Value = "withdrawn-exit"
	WithdrawnDomain Value = "withdrawn-domain"
	LaterJoin       Value = "join"
	LaterStandby    Value = "later-standby"
	SecondIssuer    Value = "second-issuer"
	Departure       Value = "departure"
	Replacement     Value = "replace"
	RemovedMember   Value = "removed-member"
	LostLaptop      Value = "lost-laptop"
	LostPhone       Value = "lost-phone"
	RevokedClient   Value = "revoked-client"
	Revocation      Value = "revocation"
	Reload          Value = "reload"
	Restarting      Value = "restart"
	Crash           Value = "kill"
	Rebooting       Value = "reboot"
	FirewallReload  Value = "flush"
	DHCPRoute       Value = "dhcp-route"
	Draining        Value = "drain"
	Restoring       Value = "restore"
	Partition       Value = "partition"
	PolicyRouting   Value = "policy-routing"
	Upgrading       Value = "upgrade"
	Files           Value = "files"
)

type eventKind struct {
	choice
	ops []Op
}

// notIssuer is the need for a last gateway that is not the first issuer of its organisation.
const notIssuer = Pair + "|" + FounderOrg

// events are the kinds of events with their operations. A new operation needs an entry in the model and in the laboratory.
// A kind that few sites allow has a higher weight. Generate draws the kinds without a weight before all other events.
var events = []eventKind{
	{choice{ACLChange, 3, nil}, []Op{SetACL}},
	{choice{LocalRules, 1, nil}, []Op{SetLocalRules}},
	{choice{Document, 2, nil}, []Op{ApplyDocument}},
	{choice{AcceptList, 4, nil}, []Op{Accept, AcceptAll}},
	{choice{LaterGrant, 2, nil}, []Op{Grant}},
	{choice{PublicGrant, 2, nil}, []Op{GrantPublic, ReleasePublic}},
	{choice{WithdrawnExit, 5, []Value{ViaExit}}, []Op{ReleaseExit, GrantExit}},
	{choice{WithdrawnDomain, 3, []Value{Domain + "|" + PublicDomain}}, []Op{ReleaseDomain}},
	{choice{LaterJoin, 0, nil}, []Op{JoinSite}},
	{choice{LaterStandby, 15, []Value{Pair, "!" + AtStandby}}, []Op{JoinStandby, Drain, Undrain}},
	{choice{SecondIssuer, 4, []Value{notIssuer}}, []Op{AddIssuer, SetACLAtSecond}},
	{choice{Departure, 12, []Value{Pair, "!" + AtStandby}}, []Op{AddIssuer, SetACLAtSecond, RemoveIssuer}},
	{choice{Replacement, 3, []Value{notIssuer}}, []Op{Retire, Replace}},
	{choice{RemovedMember, 4, []Value{Rootless + "|" + Office + "|" + Leaf + "|" + Ephemeral}}, []Op{RemoveMember}},
	{choice{LostLaptop, 24, []Value{PoolLaptop}}, []Op{SetACL, RemoveMember, JoinNextLaptop}},
	{choice{LostPhone, 7, []Value{Phone, "!" + AtStandby}}, []Op{Backup, NewPhoneKey, Restore, ConnectPhone}},
	{choice{RevokedClient, 8, []Value{Client}}, []Op{RevokeClient}},
	{choice{Revocation, 3, nil}, []Op{Revoke}},
	{choice{Reload, 2, nil}, []Op{Withdraw, Announce}},
	{choice{Restarting, 2, nil}, []Op{Restart}},
	{choice{Crash, 2, nil}, []Op{Kill, Start}},
	{choice{Rebooting, 4, []Value{Current}}, []Op{Stop, Boot, Start}},
	{choice{FirewallReload, 3, []Value{Current}}, []Op{Flush}},
	{choice{DHCPRoute, 4, []Value{IsRouter, Current}}, []Op{PushRoutes, ExpireRoutes}},
	{choice{Draining, 4, []Value{Pair}}, []Op{Drain, Undrain}},
	{choice{Restoring, 2, nil}, []Op{Backup, SetACL, Restore, SetACL}},
	{choice{Partition, 2, nil}, []Op{Cut, SetACL, Heal}},
	{choice{PolicyRouting, 3, []Value{IsRouter}}, []Op{Divert, Undivert}},
	{choice{Upgrading, 7, []Value{Released}}, []Op{Upgrade}},
	{choice{Files, 4, nil}, []Op{ApplyUnconfirmed, RollBack, ApplyFile, ApplyStaleFile}},
}

// exclusive are the kinds of events that do not happen at the same site.
var exclusive = [][2]Value{
	{SecondIssuer, Departure}, {Replacement, LaterGrant}, {RemovedMember, LostLaptop}, {Departure, Revocation}, {Replacement, Upgrading},
	{Files, LaterGrant}, {Files, Replacement}, {Files, RemovedMember},
}

func kindOf(v Value) eventKind {
	return events[slices.IndexFunc(events, func(k eventKind) bool { return k.value == v })]
}

// onlyRules reports whether the event changes nothing but a policy.
func (e Event) onlyRules() bool {
	return e.Kind == ACLChange || e.Kind == LocalRules || e.Kind == Document
}

// Step is an operation at a site.
type Step struct {
	Op    Op
	Site  Site
	Event Event
	// Preparatory says that the state after the step is checked only together with the next step.
	Preparatory bool
}

func (s Step) String() string { return fmt.Sprintf("%s at site %d", s.Op, s.Site.N) }

// Steps returns the setup, and the operations of all events.
func (sc Scenario) Steps() []Step {
	steps := []Step{{Op: Setup, Site: Hub}}
	unchecked := make(map[string]bool) // the sites and organisations whose new rules have not been checked yet
	for _, e := range sc.Events {
		s := sc.Site(e.Site)
		owner := s.Org()
		if e.Kind == LocalRules {
			owner = s.Name()
		}
		if e.onlyRules() && len(unchecked) > 0 && !unchecked[owner] {
			steps[len(steps)-1].Preparatory = true
		} else {
			clear(unchecked)
		}
		if e.onlyRules() {
			unchecked[owner] = true
		}
		for _, op := range kindOf(e.Kind).ops {
			if op == ApplyFile && s.Has(OwnOrg) { // no fault hits the hub, which is the issuer of the other sites
				op = ApplyAndKill
			}
			steps = append(steps, Step{op, s, e, op.Is(Backup, AddIssuer, Retire)})
		}
	}
	return steps
}

// allows reports whether the event can follow the events of the scenario.
func (sc Scenario) allows(e Event) bool {
	s := sc.Site(e.Site)
	if s.N == 0 || !s.satisfies(kindOf(e.Kind).needs) {
		return false
	}
	return !slices.ContainsFunc(sc.Events, func(earlier Event) bool { return earlier.Site == e.Site && !e.mayFollow(earlier) })
}

// mayFollow reports whether the event can follow an earlier event at its site.
func (e Event) mayFollow(earlier Event) bool {
	switch {
	case earlier.Kind == Revocation, earlier.Kind == Departure, e.Kind == LaterJoin:
		return false
	case e.Kind == LaterStandby:
		return earlier.onlyRules() || earlier.Kind == LaterJoin
	case e.Kind == earlier.Kind:
		return e.onlyRules()
	}
	return !slices.Contains(exclusive, [2]Value{e.Kind, earlier.Kind}) && !slices.Contains(exclusive, [2]Value{earlier.Kind, e.Kind})
}

// Has reports whether an event of the kind happens at the site.
func (sc Scenario) Has(kind Value, site int) bool {
	return slices.ContainsFunc(sc.Events, func(e Event) bool { return e.Kind == kind && e.Site == site })
}
