package overlay

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

func (c Config) checkExit() error {
	switch {
	case c.OfferExit && (c.Device != DeviceTUN || c.KeepHost):
		return errors.New("offer exit: it needs nftables: want device tun, without KeepHost")
	case c.ExitNode == "":
		return nil
	case c.OfferExit:
		return errors.New("exit node: an exit sends through its own uplink: want either ExitNode or OfferExit")
	case c.KeepHost && c.Device == DeviceTUN:
		return errors.New("exit node: it needs nftables: want no KeepHost")
	}
	for _, name := range strings.SplitN(c.ExitNode, "/", 2) {
		if err := wire.CheckName(name); err != nil {
			return fmt.Errorf("exit node %q: %w; want SITE or ORGANISATION/SITE", c.ExitNode, err)
		}
	}
	return nil
}

// usesExit reports whether an address belongs to Config.ExitNode, because no member announces it.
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
	case exit.Trouble != "":
		return exit.Trouble
	case !cidr.CoveredBy(cidr.Host(addr), exit.Prefixes):
		return "its gateway has no uplink for this address family, or the address is granted to a site"
	}
	return ""
}
