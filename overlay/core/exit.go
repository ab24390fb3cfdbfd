package core

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// checkExit validates OfferExit, ExitNode, ExitFallbacks and ExitNetworks. A gateway either offers an exit or uses
// an exit node, but not both.
func (c Config) checkExit() error {
	switch {
	case c.OfferExit && c.Device != DeviceTUN:
		return errors.New("offer exit: it needs nftables: want device tun")
	case c.ExitNode == "" && len(c.ExitFallbacks)+len(c.ExitNetworks) > 0:
		return errors.New("exit node: ExitFallbacks and ExitNetworks need ExitNode")
	case len(c.ExitNetworks) > 0 && c.Device != DeviceTUN:
		return errors.New("exit networks: only a gateway forwards for networks: want device tun")
	case c.ExitNode == "": // the remaining checks concern only a gateway that uses an exit node
		return nil
	case c.OfferExit:
		return errors.New("exit node: an exit sends through its own uplink: want either ExitNode or OfferExit")
	}
	nodes := c.exitNodes()
	for i, node := range nodes {
		for _, name := range strings.SplitN(node, "/", 2) {
			if err := wire.CheckName(name); err != nil {
				return fmt.Errorf("exit node %q: %w; want SITE or ORGANISATION/SITE", node, err)
			}
		}
		if slices.Contains(nodes[:i], node) {
			return fmt.Errorf("exit node %q: named twice", node)
		}
	}
	for _, p := range c.ExitNetworks {
		if !p.IsValid() || p != p.Masked() || p.Addr().Is4In6() {
			return fmt.Errorf("exit network %v: want a prefix without host bits", p)
		}
	}
	return nil
}

// exitNodes returns ExitNode and ExitFallbacks.
func (c Config) exitNodes() []string {
	if c.ExitNode == "" {
		return nil
	}
	return append([]string{c.ExitNode}, c.ExitFallbacks...)
}

// exitUsers returns the sites that have connections through this exit node, for SelfStatus.ExitUsers.
func (m *Mesh) exitUsers() (sites []string) {
	for _, addr := range m.host.NATUsage().ExitUsers {
		id, routed := m.reconciler.PeerFor(addr)
		if !routed { // the address is that of an attached peer, which belongs to this site
			id = m.self.ID
		}
		if r, ok := m.registry.Get(id); ok {
			sites = append(sites, r.Chain.Certificate.Site)
		}
	}
	slices.Sort(sites)
	return slices.Compact(sites)
}

// usesExit reports whether this gateway should send the packets for an address through its exit node. That is so for
// an internet address that the device routes to no member.
func (m *Mesh) usesExit(addr netip.Addr) bool {
	if !m.reconciler.Site().UsesExit(addr) {
		return false
	}
	_, routed := m.reconciler.PeerFor(addr)
	return !routed
}

// exitTrouble says why the device does not send packets for an address to a live exit, or returns "".
func (m *Mesh) exitTrouble(addr netip.Addr) string {
	switch exit := m.reconciler.Desired().Exit; {
	case exit.Trouble() != "":
		return exit.Trouble()
	case !cidr.CoveredBy(cidr.Host(addr), exit.Prefixes):
		return "its gateway has no uplink for this address family, or the address is granted to a site"
	}
	return ""
}
