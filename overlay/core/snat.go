package core

import (
	"errors"
	"fmt"
	"net/netip"
)

func (c Config) checkSNAT(prefixes []netip.Prefix) error {
	if len(prefixes) > 0 && c.Device != DeviceTUN {
		return errors.New("snat: it needs nftables: want device tun")
	}
	for _, p := range prefixes {
		if !p.IsValid() || p.Addr().Is4In6() || p != p.Masked() {
			return fmt.Errorf("snat %v: want a prefix without host bits", p)
		}
	}
	return nil
}
