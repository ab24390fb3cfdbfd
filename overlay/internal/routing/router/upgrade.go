package router

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/upgradecheck"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

func init() { upgradecheck.EgressWarnings = egressWarnings }

// egressWarnings implements upgradecheck.EgressWarnings. It only reads the host.
func egressWarnings(g upgradecheck.Gateway) (warnings []string) {
	rules, err := hostnet.DefaultRules(g.Link, cidr.Sorted(g.Remote))
	for _, r := range rules {
		warnings = append(warnings, fmt.Sprintf("after the restart, packets for %s are dropped "+
			"where routing rule %d gives them a default route; "+
			"if that route is a private line to other sites, add a route for each of their prefixes to table %d; otherwise run: %s",
			firstPrefixes(r.Prefixes), r.Priority, r.Table, r.Fix))
	}
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		warnings = append(warnings, fmt.Sprintf("cannot tell which packets are dropped after the restart: %v", err))
	}
	return warnings
}

// firstPrefixes lists the prefixes, and only counts those that would make a warning too long.
func firstPrefixes(prefixes []netip.Prefix) string {
	const listed = 8
	var texts []string
	for _, p := range prefixes[:min(len(prefixes), listed)] {
		texts = append(texts, p.String())
	}
	if len(prefixes) > listed {
		return fmt.Sprintf("%s and %d more prefixes", strings.Join(texts, ", "), len(prefixes)-listed)
	}
	return strings.Join(texts, ", ")
}
