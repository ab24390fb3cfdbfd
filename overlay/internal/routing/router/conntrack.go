package router

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// Conntrack is the conntrack table of a host whose ACL uses it.
type Conntrack struct {
	hostnet.Conntrack
	host *kernel
}

// ConntrackOf returns the conntrack table of a host. The result is false for a host without a TUN device.
func ConntrackOf(h Host) (Conntrack, bool) {
	k, ok := h.(*kernel)
	return Conntrack{host: k}, ok
}

// Denies reports whether the ACL of the host has a deny rule.
func (c Conntrack) Denies() bool { return c.host.fw.denies.Load() }

// Add adds the flows that another gateway of the site has handed over. A new entry has no cached verdict, so the rules judge
// its next packet, or its parent. prefersCopy resolves a conflict between a UDP flow and a local entry.
func (c Conntrack) Add(flows []hostnet.Flow) error {
	model := cmp.Or(c.host.applied.Load(), &State{Site: new(site.Model)}).Site
	c.Replaces = func(f hostnet.Flow, replied bool) bool { return !f.TCP && c.prefersCopy(f, replied, model) }
	err := c.Conntrack.Add(flows)
	if !slices.ContainsFunc(flows, func(f hostnet.Flow) bool { return f.Parent != hostnet.Parent{} }) {
		return err
	}
	d := &c.host.denied
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.want == nil || !d.want.Filter.Denies() {
		return err
	}
	return errors.Join(err, c.FollowParents(d.want.verdicts(c.host.Facts())))
}

// prefersCopy reports whether the copy of a UDP flow replaces a local entry of the opposite direction. Such conflicts arise
// after a failover, when each gateway has taken the first datagram that it saw for the start of the flow. The direction
// matters, because the ACL judges a flow by its initiator. replied says that the local entry has seen a reply.
//
// Both gateways apply one rule: the flow is outbound if the standby's entry is outbound and has seen a reply, and otherwise
// inbound. Other sites send to the active gateway, so a standby that has seen their packets had the flow first.
func (c Conntrack) prefersCopy(copied hostnet.Flow, replied bool, m *site.Model) bool {
	local, outbound := localEnd(copied, m)
	_, active := c.host.cfg.Listener.Rank(local)
	if outbound { // an outbound copy wins only if it comes from the standby, and has seen a reply
		return active && !copied.Unreplied
	}
	return active || !replied // an inbound copy loses only at the standby, against an entry that has seen a reply
}

// localEnd returns the mesh address of the flow's end at this site, and whether that end has opened the flow.
func localEnd(f hostnet.Flow, m *site.Model) (addr netip.Addr, outbound bool) {
	if from := m.Map.ToMesh(f.From.Addr()); cidr.CoveredBy(cidr.Host(from), m.Self.Granted) {
		return from, true
	}
	return f.To.Addr(), false
}
