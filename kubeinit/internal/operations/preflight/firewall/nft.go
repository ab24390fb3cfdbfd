package firewall

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// renderNFT returns a section of input for "nft -f" for each host.
func renderNFT(inv *inventory.Inventory) string {
	var b strings.Builder
	b.WriteString("# Accept rules. If another table drops the same packets, change that table too.\n")
	for i := range inv.Hosts {
		h := &inv.Hosts[i]
		fmt.Fprintf(&b, "\n# %s (%s, site %s)\n", h.Name, h.NodeIP, h.Site)
		writeNFT(&b, rulesOf(inv, h))
		if h.IsNode() {
			b.WriteString("# if services of type NodePort are wanted:\n# insert rule inet filter input meta l4proto { tcp, udp } th dport 30000-32767 accept\n")
		}
	}
	return b.String()
}

// writeNFT writes the table and the chains of one host, a rule for replies in each chain, and the given rules.
func writeNFT(b *strings.Builder, rules []Rule) {
	b.WriteString("add table inet filter\n")
	b.WriteString("add chain inet filter input { type filter hook input priority filter; }\n")
	chains := []string{"input"}
	if slices.ContainsFunc(rules, func(r Rule) bool { return r.Forward }) {
		b.WriteString("add chain inet filter forward { type filter hook forward priority filter; }\n")
		chains = append(chains, "forward")
	}
	for _, chain := range chains {
		fmt.Fprintf(b, "insert rule inet filter %s ct state { established, related } accept comment \"answers\"\n", chain)
	}
	for _, r := range rules {
		for _, match := range nftMatches(r) {
			chain := "input"
			if r.Forward {
				chain = "forward"
			}
			fmt.Fprintf(b, "insert rule inet filter %s %saccept comment %q\n", chain, match, r.comment)
		}
	}
}

// nftMatches returns the conditions of a rule in nft's syntax, such as "ip saddr { 10.0.0.1, 10.0.0.2 } tcp dport 6443 ".
// Each string is for one nft rule, and ends with a space. There is a separate string for the sources and for the
// destinations, in each address family.
func nftMatches(r Rule) []string {
	port := ""
	switch r.Protocol {
	case "icmp":
		return []string{"meta l4proto { icmp, ipv6-icmp } "}
	case "tcp", "udp":
		port = fmt.Sprintf("%s dport %d ", r.Protocol, r.Port)
	}
	if r.From == nil && r.To == nil {
		return []string{port}
	}
	var matches []string
	for field, ranges := range map[string][]netip.Prefix{"saddr": r.From, "daddr": r.To} {
		v4, v6 := families(ranges)
		if len(v4) > 0 {
			matches = append(matches, fmt.Sprintf("ip %s { %s } %s", field, strings.Join(FormatPrefixes(v4), ", "), port))
		}
		if len(v6) > 0 {
			matches = append(matches, fmt.Sprintf("ip6 %s { %s } %s", field, strings.Join(FormatPrefixes(v6), ", "), port))
		}
	}
	slices.Sort(matches) // The order of the map is random.
	return matches
}

// families splits prefixes by address family.
func families(list []netip.Prefix) (v4, v6 []netip.Prefix) {
	for _, p := range list {
		if p.Addr().Is4() {
			v4 = append(v4, p)
		} else {
			v6 = append(v6, p)
		}
	}
	return v4, v6
}
