package command

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/doctor"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// checkRelease prepares meshd grants release, which removes prefixes or roles from the grants of gateways that stay members.
// args are a gateway or a site, and then the prefixes to release.
// Each prefix must be a whole prefix in the grant of one of these gateways.
func checkRelease(t *target, args []string, roles core.Roles) (change, error) {
	prefixes, _ := parsePrefixes(args[1:]) // Args has checked them
	named, err := t.members(args[0])
	if err != nil {
		return change{}, err
	}
	granted := make(map[string][]netip.Prefix)
	for _, m := range named {
		granted[m.Gateway] = m.Prefixes // of two machines with one name, the newer one comes last and counts
	}
	// all has each prefix of these gateways once. The gateways of a redundant pair have the same prefixes.
	all := slices.Concat(slices.Collect(maps.Values(granted))...)
	slices.SortFunc(all, netip.Prefix.Compare)
	all = slices.Compact(all)
	for _, p := range prefixes {
		if !slices.Contains(all, p) {
			return change{}, cli.Hint(fmt.Errorf("%s has no grant %v: want one of %s", args[0], p, joinPrefixes(all)),
				"only whole grants are released; meshd grants lists them")
		}
	}
	requests, effects := planRelease(granted, prefixes, roles)
	policy, err := t.currentPolicy()
	if err != nil {
		return change{}, err
	}
	for _, warning := range staleRuleWarnings(linesOf(policy), prefixes) {
		effects = append(effects, "WARNING: "+warning)
	}
	// If one of these gateways stops relaying, the preview also says which pairs of gateways depend on a relay.
	relays := doctor.Relays(t.Status)
	remainingRelays := slices.DeleteFunc(slices.Clone(relays), func(name string) bool {
		_, isAffected := granted[name]
		return isAffected
	})
	if roles.Relay && len(remainingRelays) < len(relays) {
		m, err := ctl.GetMatrix.Do(t.cmd.Context(), t.client, ctl.None{})
		if err != nil {
			return change{}, err
		}
		effects = append(effects, relayLoss(m, remainingRelays)...)
	}
	var report []string
	return change{
		effects: effects,
		act: func() error {
			for _, req := range requests {
				g, err := ctl.ReleaseGrant.Do(t.cmd.Context(), t.client, req)
				if err != nil {
					printEffects(t.cmd.OutOrStdout(), report) // the releases that have succeeded so far
					return err
				}
				report = append(report, releaseReport(g))
			}
			return nil
		},
		verify: func() (string, error) { return strings.Join(report, "\n"), nil },
	}, nil
}

// planRelease returns a request for each gateway that loses prefixes or roles, and the preview of these requests.
// granted maps the name of each gateway to its present prefixes.
func planRelease(
	granted map[string][]netip.Prefix, prefixes []netip.Prefix, roles core.Roles,
) (requests []core.WidenRequest, effects []string) {
	releasesRoles := roles.String() != ""
	for _, name := range slices.Sorted(maps.Keys(granted)) {
		lost := slices.DeleteFunc(slices.Clone(prefixes), func(p netip.Prefix) bool { return !slices.Contains(granted[name], p) })
		if !releasesRoles && len(lost) == 0 {
			continue
		}
		requests = append(requests, core.WidenRequest{Gateway: name, Prefixes: lost, Roles: roles})
		// The roles are released even if the gateway's certificate lacks them. The issuer may have recorded a role that the
		// gateway has not received yet.
		if releasesRoles {
			effects = append(effects, fmt.Sprintf("%s will lose these roles, if it has them: %s.", name, roles))
		}
		if len(lost) > 0 {
			effects = append(effects,
				fmt.Sprintf("%s will lose %s, and stop announcing it. Another site can then be granted it.", name, joinPrefixes(lost)),
				when(len(lost) == len(granted[name]), "It has no other prefix."),
				"Its route sets and attached routers within that stop working, and its status warns while its meshd.yaml names it.")
		}
	}
	return requests, effects
}

// relayLoss returns the preview for the loss of a relay; left are the relays that remain.
// The preview lists every relayed pair of gateways, because a matrix does not say which relay a pair uses.
func relayLoss(m core.Matrix, left []string) []string {
	var pairs []string
	for i, row := range m.Cells {
		for j, c := range row[:i] { // the cells below the diagonal, so that each pair is visited once
			if c.Relayed || m.Cells[j][i].Relayed {
				pairs = append(pairs, m.Gateways[j].Gateway+" with "+m.Gateways[i].Gateway)
			}
		}
	}
	rest := "No other gateway relays: gateways without a direct path will be disconnected."
	if len(left) > 0 {
		rest = "The remaining relays are: " + abbreviate(left) + "."
	}
	return []string{when(len(pairs) > 0, "These pairs depend on a relay: "+abbreviate(pairs)+"."), rest}
}

func releaseReport(g ctl.Grant) string {
	report := fmt.Sprintf("gateway %s of site %s now has %s\n", g.Gateway, g.Site, cmp.Or(grantText(g.Prefixes, g.Roles), "no grant"))
	if g.Pending == "" {
		return report + "the gateway has its certificate; you need not run anything on that gateway"
	}
	return report + "the gateway does not have its certificate yet: " + printable(g.Pending) +
		"\nthe gateway keeps what was released until it reconnects or its certificate expires; to end that now: meshd remove " + g.Gateway
}
