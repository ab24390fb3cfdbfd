package scenario

import (
	"fmt"
	"slices"
)

// Event happens at one site. If the event hits one gateway, that is the site's preferred gateway.
type Event struct {
	Kind  Value
	Site  int
	Rules []string `json:",omitempty"` // the ACL that the event sets for the site's organisation
}

// Op is one command or fault.
type Op string

// The operations that events consist of.
const (
	Setup         Op = "set up the mesh"
	SetACL        Op = "set the ACL"
	Grant         Op = "grant the management network"
	GrantPublic   Op = "grant the public resolver's range to the hub"
	ReleasePublic Op = "release the public range"
	Revoke        Op = "revoke"
	Withdraw      Op = "withdraw the networks by a reload"
	Announce      Op = "announce the networks by a reload"
	Restart       Op = "restart"
	Kill          Op = "kill"
	Start         Op = "start"
	Drain         Op = "drain"
	Undrain       Op = "end the drain"
	Backup        Op = "back up"
	Restore       Op = "restore the backup"
	Cut           Op = "cut the uplinks"
	Heal          Op = "repair the uplinks"
)

// The kinds of events.
const (
	ACLChange   Value = "acl"
	LaterGrant  Value = "grant"
	PublicGrant Value = "public-grant"
	Revocation  Value = "revocation"
	Reload      Value = "reload"
	Restarting  Value = "restart"
	Crash       Value = "kill"
	Draining    Value = "drain"
	Restoring   Value = "restore"
	Partition   Value = "partition"
)

type eventKind struct {
	choice
	ops []Op
}

// events are the kinds of events with their operations. A new operation needs an entry in the model and in the laboratory.
var events = []eventKind{
	{choice{ACLChange, 2, nil}, []Op{SetACL}},
	{choice{LaterGrant, 2, nil}, []Op{Grant}},
	{choice{PublicGrant, 2, nil}, []Op{GrantPublic, ReleasePublic}},
	{choice{Revocation, 2, nil}, []Op{Revoke}},
	{choice{Reload, 2, nil}, []Op{Withdraw, Announce}},
	{choice{Restarting, 2, nil}, []Op{Restart}},
	{choice{Crash, 2, nil}, []Op{Kill, Start}},
	{choice{Draining, 6, []Value{Pair}}, []Op{Drain, Undrain}},
	{choice{Restoring, 2, nil}, []Op{Backup, SetACL, Restore, SetACL}},
	{choice{Partition, 2, nil}, []Op{Cut, SetACL, Heal}},
}

func kindOf(v Value) eventKind {
	return events[slices.IndexFunc(events, func(k eventKind) bool { return k.value == v })]
}

// Step is an operation at a site.
type Step struct {
	Op    Op
	Site  Site
	Rules []string
}

func (s Step) String() string { return fmt.Sprintf("%s at site %d", s.Op, s.Site.N) }

// Steps returns the setup, and the operations of all events.
func (sc Scenario) Steps() []Step {
	steps := []Step{{Op: Setup, Site: Hub}}
	for _, e := range sc.Events {
		for _, op := range kindOf(e.Kind).ops {
			steps = append(steps, Step{op, sc.Site(e.Site), e.Rules})
		}
	}
	return steps
}

// allows reports whether the event can follow the events of the scenario.
func (sc Scenario) allows(e Event) bool {
	s := sc.Site(e.Site)
	if e.Kind == Draining && s.satisfies([]Value{Released, Phone + "|" + Router}) {
		return false // 0.3.0 refuses to drain a gateway that has an attached peer
	}
	return s.N != 0 && s.satisfies(kindOf(e.Kind).needs) && !sc.has(Revocation, e.Site) && (e.Kind == ACLChange || !sc.has(e.Kind, e.Site))
}

func (sc Scenario) has(kind Value, site int) bool {
	return slices.ContainsFunc(sc.Events, func(e Event) bool { return e.Kind == kind && e.Site == site })
}
