package preflight

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/firewall"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
)

// A few probes are enough between hosts that have yet to join the mesh, because only the arrival of any datagram matters.
const (
	outsideProbes = 20
	outsideLinger = 500 * time.Millisecond
)

// isOutside reports whether a host has mesh: node, and has yet to join the mesh. Such a host neither runs meshd nor has its
// nodeIP, which meshd configures.
func isOutside(inv *inventory.Inventory, h *inventory.Host, f *facts.Facts) bool {
	s := inv.Site(h.Site)
	return f != nil && f.Mesh == nil && s != nil && s.Mesh == inventory.MeshNode &&
		!slices.ContainsFunc(f.Addresses, func(a facts.Address) bool { return a.Prefix.Addr() == h.NodeIP })
}

// measureOutside finds out whether the hosts that have yet to join the mesh will be able to reach each other. These hosts have
// no nodeIP yet, so the ordinary probes cannot run. meshd's UDP port is still free there, so a second set of agents listens on
// that port, and exchanges datagrams at the hosts' SSH addresses. A host behind an SSH jump host is left out.
func (c *coordinator) measureOutside(ctx context.Context, hosts map[string]host.Host) {
	ctx, cancel := context.WithTimeout(ctx, c.options.Timeout)
	defer cancel()
	agents := probe.NewGroup(len(c.inv.Hosts), c.options.Timeout)
	defer agents.Close()
	addresses := make([]netip.Addr, len(c.inv.Hosts))
	c.eachHost(func(i int) {
		h, r := &c.inv.Hosts[i], &c.report.Hosts[i]
		canProbe := c.options.NoAgent[h.Name] == nil && h.SSH.Jump == ""
		if !h.InCluster() || !isOutside(c.inv, h, r.Facts) || !canProbe {
			return
		}
		addresses[i] = resolve(ctx, h.SSH.Address)
		if !addresses[i].IsValid() {
			return
		}
		wildcard := netip.IPv4Unspecified()
		if addresses[i].Is6() {
			wildcard = netip.IPv6Unspecified()
		}
		// The start fails if another process uses the port. The host is then left out of these probes.
		_, _ = agents.Start(ctx, hosts[h.Name], c.options.Agent(h.Name), addresses[i], probe.Setup{Self: uint16(i), Addr: wildcard, ProbePort: firewall.MeshPort})
	})
	c.eachHost(func(i int) {
		if agents.Started(i) {
			_ = agents.Introduce(ctx, i) // after a failure, the agent knows no peers and measures nothing
		}
	})
	for i := range addresses {
		for j := range i {
			if !agents.Started(i) || !agents.Started(j) || addresses[i].Is4() != addresses[j].Is4() {
				continue
			}
			c.report.Outside = append(c.report.Outside, c.tryPort(ctx, agents, i, j)...)
		}
	}
}

// tryPort probes meshd's port between two hosts, given by their indexes in the inventory. It returns the directions that it
// has tried. The second host sends only if no datagram of the first host has arrived.
func (c *coordinator) tryPort(ctx context.Context, agents *probe.Group, first, second int) []Pair {
	var out []Pair
	for n, direction := range [][2]int{{first, second}, {second, first}} {
		run := uint64(first)<<32 | uint64(second)<<1 | uint64(n)                                      // a unique ID for this pair and direction
		p := Pair{From: c.inv.Hosts[direction[0]].Name, To: c.inv.Hosts[direction[1]].Name, Hops: -1} // -1: unknown
		// Echo sends the datagrams, and Count asks the receiver how many of them have arrived.
		job := c.echoJob(direction[1], run, outsideProbes, outsideLinger)
		e, err := agents.Echo(ctx, direction[0], job)
		if err == nil {
			var count *probe.CountResult
			if count, err = agents.Count(ctx, direction[0], job, e); err == nil {
				p.Sent, p.Received, p.Answered, p.SendError = e.Sent, count.Received, e.Answered, short(e.SendError)
			}
		}
		if err != nil {
			p.Error = plain(err.Error())
		}
		out = append(out, p)
		if p.Received > 0 {
			break // one open direction is enough for meshd
		}
	}
	return out
}

// resolve returns the address that a host name or an address literal stands for, or the zero Addr if there is none.
func resolve(ctx context.Context, name string) netip.Addr {
	if a, err := netip.ParseAddr(name); err == nil {
		return a.Unmap()
	}
	found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	if err != nil || len(found) == 0 {
		return netip.Addr{}
	}
	return found[0].Unmap()
}
