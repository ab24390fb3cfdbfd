package declared

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Check refuses the sites that no issuer can have, whatever its state is.
func Check(sites []Site) error {
	seen := make(map[string]bool)
	once := func(what, name string) error {
		if err := wire.CheckName(name); err != nil {
			return fmt.Errorf("%.200s: %w", what, err)
		}
		if seen[what] {
			return fmt.Errorf("%s is listed twice", what)
		}
		seen[what] = true
		return nil
	}
	gateways := 0
	for _, s := range sites {
		if gateways += len(s.Gateways) + len(s.Pools); gateways > record.MaxPerDelegation {
			return fmt.Errorf("the sites have more than %d gateways and pools, which is the limit", record.MaxPerDelegation)
		}
		errs := []error{once("site "+s.Name, s.Name)}
		for _, g := range s.Gateways {
			errs = append(errs, once("gateway "+g.Name, g.Name), checkPrefixes(s.Name, g.Prefixes...))
		}
		for _, p := range s.Pools {
			errs = append(errs, once(SitePool{s.Name, p}.String(), p.Name))
			if p.Prefix != (netip.Prefix{}) {
				errs = append(errs, checkPrefixes(s.Name, p.Prefix))
			}
		}
		if at := slices.IndexFunc(errs, func(err error) bool { return err != nil }); at >= 0 {
			return errs[at]
		}
	}
	return nil
}

func checkPrefixes(site string, prefixes ...netip.Prefix) error {
	for _, p := range prefixes {
		if !p.IsValid() || p != p.Masked() {
			return fmt.Errorf("prefix %v of site %.70q: want a network address and its length", p, site)
		}
	}
	return nil
}
