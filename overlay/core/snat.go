package core

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// SetSNAT replaces Config.SNAT, and waits until the host has been configured with all current settings. Established
// connections keep their source address. It returns the errors of Config.Validate, and ErrClosed.
//
// Deprecated: Only meshd needs this method. It keeps working.
func (m *Mesh) SetSNAT(prefixes []netip.Prefix) error {
	if err := cmp.Or(loop.Closed(m.stopped), m.cfg.checkSNAT(prefixes)); err != nil {
		return err
	}
	m.reconciler.SetSNAT(prefixes)
	select {
	case <-m.reconciler.NextPass():
		return nil
	case <-m.stopped:
		return ErrClosed
	}
}

func (c Config) checkSNAT(prefixes []netip.Prefix) error {
	if len(prefixes) > 0 && (c.Device != DeviceTUN || c.KeepHost) {
		return errors.New("snat: it needs nftables: want device tun, without KeepHost")
	}
	for _, p := range prefixes {
		if !p.IsValid() || p.Addr().Is4In6() || p != p.Masked() {
			return fmt.Errorf("snat %v: want a prefix without host bits", p)
		}
	}
	return nil
}
