package declared

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Check validates sites without the state of an issuer: the names, duplicates, the prefixes, and the number of gateways
// and pools. It returns the first error.
func Check(sites []meshtypes.DeclaredSite) error {
	seen := make(map[string]bool)
	// checkEntry checks the name of a site, gateway or pool, and refuses a duplicate. what identifies the entry, as in "site lima".
	checkEntry := func(what, name string) error {
		if err := wire.CheckName(name); err != nil {
			return fmt.Errorf("%.200s: %w", what, err)
		}
		if seen[what] {
			return fmt.Errorf("%s is listed twice", what)
		}
		seen[what] = true
		return nil
	}
	count := 0 // of gateways and pools
	for _, s := range sites {
		count += len(s.Gateways) + len(s.Pools)
		if count > record.MaxPerDelegation {
			return fmt.Errorf("the sites have more than %d gateways and pools, which is the limit", record.MaxPerDelegation)
		}
		errs := []error{checkEntry("site "+s.Name, s.Name)}
		for _, g := range s.Gateways {
			errs = append(errs, checkEntry("gateway "+g.Name, g.Name), checkPrefixes(s.Name, g.Prefixes...))
		}
		for _, p := range s.Pools {
			errs = append(errs, checkEntry(SitePool{s.Name, p}.String(), p.Name))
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
