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

// What is sent between two hosts that are yet to join the mesh: whether datagrams pass at
// all is the question.
const (
	outsideProbes = 20
	outsideLinger = 500 * time.Millisecond
)

// isOutside says whether a host is yet to become a member of the mesh itself: it has neither
// meshd nor the address that it gets with it.
func isOutside(inv *inventory.Inventory, h *inventory.Host, f *facts.Facts) bool {
	s := inv.Site(h.Site)
	return f != nil && f.Mesh == nil && s != nil && s.Mesh == inventory.MeshNode &&
		!slices.ContainsFunc(f.Addresses, func(a facts.Address) bool { return a.Prefix.Addr() == h.NodeIP })
}

// measureOutside probes the UDP port of meshd between hosts that have not joined the mesh, where that port is still
// free. It uses the SSH addresses of the hosts.
func (c *coordinator) measureOutside(ctx context.Context, hosts map[string]host.Host) {
	ctx, cancel := context.WithTimeout(ctx, c.options.Timeout)
	defer cancel()
	agents := probe.NewGroup(len(c.inv.Hosts), c.options.Timeout)
	defer agents.Close()
	addresses := make([]netip.Addr, len(c.inv.Hosts))
	c.each(func(i int) {
		h, r := &c.inv.Hosts[i], &c.report.Hosts[i]
		if !h.InCluster() || !isOutside(c.inv, h, r.Facts) || c.options.NoAgent[h.Name] != nil || h.SSH.Jump != "" {
			return
		}
		if addresses[i] = reachedAt(ctx, h.SSH.Address); !addresses[i].IsValid() {
			return
		}
		wildcard := netip.IPv4Unspecified()
		if addresses[i].Is6() {
			wildcard = netip.IPv6Unspecified()
		}
		// The start fails if another process uses the port.
		_, _ = agents.Start(ctx, hosts[h.Name], c.options.Agent(h.Name), addresses[i], probe.Setup{Self: uint16(i), Addr: wildcard, ProbePort: firewall.MeshPort})
	})
	c.each(func(i int) {
		if agents.Started(i) {
			_ = agents.Introduce(ctx, i) // without peers nothing is measured
		}
	})
	for i := range addresses {
		for j := range i {
			if agents.Started(i) && agents.Started(j) && addresses[i].Is4() == addresses[j].Is4() {
				c.report.Outside = append(c.report.Outside, c.tryPort(ctx, agents, i, j)...)
			}
		}
	}
}

// tryPort sends from the later host first: the earliest makes the tickets of a new mesh, and
// has to be reached without having sent anything.
func (c *coordinator) tryPort(ctx context.Context, agents *probe.Group, later, earlier int) []Pair {
	var out []Pair
	for n, direction := range [][2]int{{later, earlier}, {earlier, later}} {
		run := uint64(later)<<32 | uint64(earlier)<<1 | uint64(n)
		p := Pair{From: c.inv.Hosts[direction[0]].Name, To: c.inv.Hosts[direction[1]].Name, Hops: -1}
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
			break // what one of them lets in suffices
		}
	}
	return out
}

// reachedAt is the address behind a name or an address; the zero Addr if there is none.
func reachedAt(ctx context.Context, name string) netip.Addr {
	if a, err := netip.ParseAddr(name); err == nil {
		return a.Unmap()
	}
	found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	if err != nil || len(found) == 0 {
		return netip.Addr{}
	}
	return found[0].Unmap()
}
