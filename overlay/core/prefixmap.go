package core

import (
	"errors"
	"net/netip"
)

// mappedFrom returns the prefixes of the LANs that are mapped into an announced prefix.
func mappedFrom(p PrefixMap, announced netip.Prefix) []netip.Prefix {
	return convert(p.Within(announced), func(e PrefixMapping) netip.Prefix { return e.LAN })
}

func (c Config) checkMap() error {
	if len(c.Map) > 0 && c.Device != DeviceTUN {
		return errors.New("map: it needs nftables: want device tun")
	}
	return c.Map.Validate()
}
