package router

import (
	"cmp"
	"maps"
	"slices"

	"github.com/gaissmai/bart"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
)

// aclInstalled schedules endDenied for a state whose rules nftables has. Any earlier, a denied flow could begin under
// the old rules afterwards.
func (h *kernel) aclInstalled(want *State) {
	if last := h.installed.Swap(want); last == nil || !slices.Equal(last.Filter.Rules, want.Filter.Rules) {
		h.fw.aclChanged.Fire()
	}
	h.fw.diagnose.Fire()
}

// sameVerdicts reports whether two states treat all connections alike.
func sameVerdicts(a, b *State) bool {
	return slices.Equal(a.Filter.Rules, b.Filter.Rules) && maps.EqualFunc(a.Filter.Groups, b.Filter.Groups, slices.Equal) && slices.Equal(a.Routes, b.Routes)
}

// endDenied applies the ACL to the connections that conntrack has, whenever the rules or the routes have changed.
// The nftables rules see only the first packet of those.
func (h *kernel) endDenied(want State, facts hostnet.Facts) {
	last := h.deniedEnded
	if h.fw.table == nil || sameVerdicts(&last, &want) {
		return
	}
	var err error
	if want.Filter.Denies() || last.Filter.Denies() {
		_, err = hostnet.Conntrack{}.Revise(want.Routes, reviseDenied(want, facts))
	}
	h.cfg.Report.WarnIf("firewall connections", "connections that are older than the ACL rule that denies them may continue; load the module nf_conntrack_netlink", err)
	if err == nil {
		h.deniedEnded = want
	}
}

// reviseDenied decides about conntrack entries. A denied entry is marked and not deleted, because the server's next
// packet would make a new entry of an outbound connection.
func reviseDenied(want State, facts hostnet.Facts) func(hostnet.Connection) hostnet.Revision {
	var remote bart.Table[bool]
	for _, p := range want.Routes {
		remote.Insert(p, true)
	}
	for _, p := range want.Announced {
		remote.Insert(p, false)
	}
	return func(c hostnet.Connection) hostnet.Revision {
		if route, inbound, _ := remote.LookupPrefixLPM(cidr.Host(c.From)); !inbound || facts.Keeps(c.From, route) {
			return hostnet.Keep
		}
		switch rule := want.Filter.Match(policy.Flow{From: c.From, To: c.To, Protocol: policy.Protocol(c.Protocol), Port: c.ToPort}); {
		case rule.Allow:
			return hostnet.Admit
		case rule.NewOnly:
			return hostnet.Keep
		case c.Mark.Midstream(): // another gateway of the site may yet report that a local host has opened it
			return hostnet.Recheck
		}
		return hostnet.Deny
	}
}

// Conntrack is the conntrack table of a host whose ACL uses it.
type Conntrack struct {
	hostnet.Conntrack
	host *kernel
}

// ConntrackOf returns false for a host without an ACL in nftables.
func ConntrackOf(h Host) (Conntrack, bool) {
	k, ok := h.(*kernel)
	return Conntrack{host: k}, ok && k.fw.table != nil
}

// Denies reports whether the ACL of the host has a deny rule.
func (c Conntrack) Denies() bool { return c.host.fw.denies.Load() }

// Add is hostnet.Conntrack.Add, and marks the flows that the ACL denies. It changes flows.
func (c Conntrack) Add(flows []hostnet.Flow) error {
	for {
		want := cmp.Or(c.host.installed.Load(), new(State))
		decide := reviseDenied(*want, c.host.Facts())
		for i, f := range flows {
			if flows[i].Mark = 0; decide(f.Connection()) == hostnet.Deny {
				flows[i].Mark = hostnet.MarkDenied
			}
		}
		// If the ACL has changed meanwhile, endDenied may have missed these entries.
		if err := c.Conntrack.Add(flows); err != nil || sameVerdicts(want, cmp.Or(c.host.installed.Load(), want)) {
			return err
		}
	}
}
