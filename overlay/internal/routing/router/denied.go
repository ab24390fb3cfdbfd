package router

import (
	"slices"

	"github.com/gaissmai/bart"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
)

// aclInstalled schedules endDenied for a state whose rules nftables has. Any earlier, the next packet of a denied flow
// would pass the old rules and get a new conntrack entry.
func (h *kernel) aclInstalled(want *State) {
	if last := h.installed.Swap(want); last == nil || !slices.Equal(last.Filter.Rules, want.Filter.Rules) {
		h.fw.aclChanged.Fire()
	}
	h.fw.diagnose.Fire()
}

// endDenied applies the ACL to the connections that conntrack has, whenever the rules or the routes have changed.
// The nftables rules see only the first packet of those.
func (h *kernel) endDenied(want State, facts hostnet.Facts) {
	last := h.deniedEnded
	if h.fw.table == nil || slices.Equal(last.Filter.Rules, want.Filter.Rules) && slices.Equal(last.Routes, want.Routes) {
		return
	}
	var err error
	if want.Filter.EndsConnections() {
		_, err = hostnet.Conntrack{}.Revise(want.Routes, reviseDenied(want, facts))
	}
	h.cfg.Report.WarnIf("firewall connections", "connections that are older than the ACL rule that denies them may continue; load the module nf_conntrack_netlink", err)
	if err == nil {
		h.deniedEnded = want
	}
}

// reviseDenied decides about the entries of connections out of the overlay. One of TCP is marked and not deleted,
// because the server's next segment would make a new one.
func reviseDenied(want State, facts hostnet.Facts) func(hostnet.Connection) hostnet.Revision {
	var remote bart.Table[bool]
	for _, p := range want.Routes {
		remote.Insert(p, true)
	}
	for _, p := range want.Announced {
		remote.Insert(p, false)
	}
	return func(c hostnet.Connection) hostnet.Revision {
		flow := policy.Flow{From: c.From, To: c.To, Protocol: policy.Protocol(c.Protocol), Port: c.ToPort}
		if flow.Protocol == policy.ICMPv6 {
			flow.Protocol = policy.ICMP
		}
		route, inbound, _ := remote.LookupPrefixLPM(cidr.Host(c.From))
		switch {
		case !inbound, facts.Keeps(c.From, route), want.Filter.Match(flow).Allow:
			return hostnet.Keep
		case flow.Protocol != policy.TCP:
			return hostnet.Delete
		case c.Midstream && policy.IsClient(c.ToPort, c.FromPort): // the entry began with a reply
			return hostnet.Keep
		}
		return hostnet.Recheck
	}
}
