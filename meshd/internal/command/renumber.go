package command

import (
	"io"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// An ACL rule with an address does not follow a renumbered LAN. A deny rule then stops matching, and its hosts are open.

// rulesFor returns the lines of an ACL that name an address of some prefixes, also by a wider prefix.
// A default route is left out, because it covers the new addresses too.
func rulesFor(lines []string, prefixes []netip.Prefix) (found []string) {
	overlaps := func(word string) bool {
		named, err := netip.ParsePrefix(word)
		if addr, notAddr := netip.ParseAddr(word); notAddr == nil {
			named, err = addr.Prefix(addr.BitLen())
		}
		return err == nil && named.Bits() > 0 && slices.ContainsFunc(prefixes, named.Overlaps)
	}
	for _, line := range lines {
		rule, _, _ := strings.Cut(line, "#")
		if slices.ContainsFunc(strings.FieldsFunc(rule, func(r rune) bool { return r == ',' || unicode.IsSpace(r) }), overlaps) {
			found = append(found, printable(strings.TrimSpace(rule)))
		}
	}
	return found
}

// linesOf returns the rules that a gateway enforces.
func linesOf(policy core.Policy) []string {
	return append(strings.Split(policy.Text, "\n"), policy.Local...)
}

// staleRuleWarnings returns a warning for each rule that names an address in prefixes that a site gives up.
func staleRuleWarnings(lines []string, released []netip.Prefix) (warnings []string) {
	for _, rule := range rulesFor(lines, released) {
		warnings = append(warnings, "this rule has a released prefix, and does not follow the hosts to their new addresses: "+rule)
	}
	return warnings
}

// warnOfRenumbering names the rules for the earlier prefixes of gateways that have just got a new prefix, if one is a deny rule.
// The hosts may move before the old prefix is released.
func warnOfRenumbering(w io.Writer, policy core.Policy, grants []ctl.Grant) {
	var earlier []netip.Prefix
	for _, g := range grants {
		if len(g.Added) > 0 {
			isAdded := func(p netip.Prefix) bool { return slices.ContainsFunc(g.Added, p.Overlaps) }
			earlier = append(earlier, slices.DeleteFunc(slices.Clone(g.Prefixes), isAdded)...)
		}
	}
	rules := rulesFor(linesOf(policy), earlier)
	denies := func(rule string) bool { return slices.Contains(strings.Fields(strings.ToLower(rule)), "deny") }
	if slices.ContainsFunc(rules, denies) {
		printList(w, "warning: if you renumber the LAN, first add rules for the new prefix beside these:", rules)
	}
}
