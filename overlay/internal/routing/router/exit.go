package router

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// exitRules returns what the nftables table needs at an exit and at a gateway that has chosen one. onHost are the facts
// without the mapping.
func (h *kernel) exitRules(want State, onHost hostnet.Facts) (exit fw.Exit, client fw.ExitClient) {
	client.Enabled = want.Site.ExitNode != site.ID{}
	if h.fw.table == nil || !client.Enabled && want.Site.Self.Exit == 0 {
		return exit, client
	}
	if client.Enabled {
		client.Senders, client.Local = cidr.Sorted(h.grantedOnHost(want)), cidr.Normalize(slices.Concat(site.Private, h.exitRouting(want, onHost).Except))
	}
	lans := hostnet.Desired{LAN: want.LAN}
	enableForwarding(&lans, onHost, h.mapped(want).OnHost(want.Announced))
	for _, r := range onHost.Uplinks() {
		isLAN := slices.Contains(lans.Forward, r.Interface)
		if client.Enabled && !isLAN && !slices.Contains(client.Uplinks, r.Interface) {
			client.Uplinks = append(client.Uplinks, r.Interface)
		}
		if want.Site.Self.Exit == 0 {
			continue
		}
		if !slices.Contains(exit.Uplinks, r.Interface) {
			exit.Uplinks = append(exit.Uplinks, r.Interface)
		}
		for _, family := range everywhere { // forwarding is enabled on all interfaces for the same families
			if s := (fw.Subnet{Link: r.Interface, Prefix: family}); !isLAN && !slices.Contains(exit.RepliesOnly, s) && !h.net.ForwardsForOthers(s.Link, family) {
				exit.RepliesOnly = append(exit.RepliesOnly, s)
			}
		}
	}
	if len(exit.Uplinks) > 0 {
		exit.Internet = cidr.Difference(site.Internet, h.grantedOnHost(want))
	}
	return exit, client
}

// everywhere has all addresses of each family.
var everywhere = []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}

func (h *kernel) grantedOnHost(want State) []netip.Prefix {
	granted := want.Site.Self.Granted
	return h.cfg.Map.Within(granted...).OnHost(granted)
}

// enableExit adds the settings that the rules of exitRules need.
func enableExit(d *hostnet.Desired, rules fw.Desired, families site.Exit, ipv6 bool) {
	d.ValidMark = rules.ExitClient.Uplinks
	if len(rules.Exit.Uplinks) > 0 {
		d.Forward = append(d.Forward, rules.Exit.Uplinks...)
		d.Forward4, d.Forward6 = d.Forward4 || families.Has(everywhere[0]), d.Forward6 || families.Has(everywhere[1]) && ipv6
	}
}

// exitRouting returns the policy routing of a gateway that has chosen an exit node. The senders are the granted
// prefixes, also while they are not announced. A host of such a LAN often has IPv6 addresses that are not granted, or
// only addresses of the other family. Those are selected by interface, and chain "outbound" rejects their packets.
func (h *kernel) exitRouting(want State, onHost hostnet.Facts) (e hostnet.Exit) {
	if want.Site.ExitNode == (site.ID{}) {
		return e
	}
	granted, facts := cidr.Sorted(h.grantedOnHost(want)), withoutAttached(onHost, want.Site.Attachments)
	hasIPv4 := make(map[string]bool) // for each LAN
	for _, p := range granted {
		e.Senders = append(e.Senders, hostnet.Sender{From: p})
		for _, i := range facts.InterfaceFor(p) {
			hasIPv4[i.Name] = hasIPv4[i.Name] || p.Addr().Is4()
		}
	}
	local := slices.Concat(site.Special, h.mapped(want).OnHost(want.Announced), want.attachedSources())
	for _, i := range facts.Interfaces {
		if byPrefix, isLAN := hasIPv4[i.Name]; isLAN {
			e.Senders = append(e.Senders, hostnet.Sender{From: everywhere[1], Link: i.Name})
			if !byPrefix {
				e.Senders = append(e.Senders, hostnet.Sender{From: everywhere[0], Link: i.Name})
			}
		} else if isUplink(facts, i.Name) { // a DHCP server there could name any subnet
			continue
		}
		for _, a := range i.Addresses {
			local = append(local, a.Prefix.Masked())
		}
	}
	// The main table has an unreachable route behind the route of each held prefix. A default route gives no such protection.
	held := slices.DeleteFunc(want.Held(), func(p netip.Prefix) bool { return p.Bits() == 0 || p.Addr().IsPrivate() })
	e.Unreachable, e.Except = site.Global, cidr.Intersect(append(local, held...), site.Global)
	for _, p := range routable(onHost, slices.Clone(site.Global)) {
		if i := slices.IndexFunc(want.ViaExit, p.Overlaps); i >= 0 {
			e.Routes = append(e.Routes, hostnet.Route{Prefix: p, MTU: want.RouteMTU[want.ViaExit[i]]})
		}
	}
	return e
}

// exitMemory is how many samples without packets end the warning of watchExit.
const exitMemory = 60

// watchExit warns while the host drops all packets of a family that the exit has accepted for the internet, until ctx
// ends. The gateway does not yield, because a strict firewall may have denied the only flows.
func (h *kernel) watchExit(ctx context.Context) {
	var last [2]fw.Direction
	var failures, idle [2]int
	for loop.Sleep(ctx, transitSample) {
		var now [2]fw.Direction
		if want := h.applied.Load(); want != nil && want.Site.Self.Exit != 0 {
			now = h.fw.table.ExitTransit()
		}
		var found []finding.Finding
		for i, family := range site.Families {
			if idle[i]++; now[i].Passed > last[i].Passed || idle[i] > exitMemory {
				failures[i], idle[i] = 0, 0
			} else if now[i].Offered > last[i].Offered {
				failures[i], idle[i] = failures[i]+1, 0
			}
			if failures[i] >= transitFailures {
				found = append(found, finding.Finding{
					Cause: fmt.Sprintf("this exit forwards no %v packets to the internet: a firewall of this host has dropped all recent packets", family),
					Fix:   "let the firewall forward from the tunnels to the uplink; until then, meshd drain moves the traffic to a standby",
				})
			}
		}
		last = now
		h.cfg.Report.Set("exit/forwarding", found...)
	}
}
