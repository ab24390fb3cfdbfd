package fw

import (
	"cmp"
	"fmt"

	"github.com/google/nftables"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
)

// fixCommand returns the command that lets the packets from link (in) and to link (out) pass a foreign chain.
// The command is for the tool that manages the chain: firewalld, ufw, iptables (in Docker's chain for user rules, if
// there is such a chain), or else nft. fixCommand recognises the tool by the names of its tables and chains.
func fixCommand(rs *ruleset, base *nftables.Chain, link string, in, out bool) string {
	iptables := rs.iptables(base)
	isFilter := iptables != "" && base.Table.Name == "filter" && base.Name == "FORWARD"
	switch {
	case base.Table.Name == "firewalld":
		// firewall-cmd accepts only one --add option in a command.
		return fmt.Sprintf("firewall-cmd --permanent --zone=trusted --add-interface=%s && "+
			"firewall-cmd --permanent --new-policy=planetmesh && "+
			"firewall-cmd --permanent --policy=planetmesh --set-target=ACCEPT && "+
			"firewall-cmd --permanent --policy=planetmesh --add-ingress-zone=ANY && "+
			"firewall-cmd --permanent --policy=planetmesh --add-egress-zone=trusted && "+
			"firewall-cmd --reload", link)
	case isFilter && rs.hasChain(base, "ufw-user-forward"), isFilter && rs.hasChain(base, "ufw6-user-forward"):
		return joinCommands("ufw route allow in on "+link, "ufw route allow out on "+link, in, out)
	case isFilter && rs.hasChain(base, "DOCKER-USER"):
		return insertCommands(iptables, "DOCKER-USER", link, in, out)
	case isFilter:
		return insertCommands(iptables, "FORWARD", link, in, out)
	}
	return joinCommands(insertRule(base, `iifname "`+link+`"`), insertRule(base, `oifname "`+link+`"`), in, out)
}

// iptables returns the iptables program for the family of a chain, or "" for a table of both families. The caller checks
// whether the table and the chain have the names of iptables.
func (rs *ruleset) iptables(base *nftables.Chain) string {
	return cmp.Or(rs.legacy, map[nftables.TableFamily]string{
		nftables.TableFamilyIPv4: "iptables", nftables.TableFamilyIPv6: "ip6tables",
	}[base.Table.Family])
}

// insertRule returns the nft command that accepts packets at the start of a chain.
func insertRule(c *nftables.Chain, match string) string {
	return finding.Command("nft", fmt.Sprintf("insert rule %s %s %s %s accept", familyName(c.Table.Family), c.Table.Name, c.Name, match))
}

// insertCommands returns the iptables commands that accept the packets from link (in) and to link (out) at the start of a chain.
func insertCommands(iptables, chain, link string, in, out bool) string {
	return joinCommands(
		fmt.Sprintf("%s -I %s -i %s -j ACCEPT", iptables, chain, link),
		fmt.Sprintf("%s -I %s -o %s -j ACCEPT", iptables, chain, link), in, out)
}

// joinCommands returns a shell command that runs forIn if in is set, and forOut if out is set. At least one must be set.
func joinCommands(forIn, forOut string, in, out bool) string {
	switch {
	case in && out:
		return forIn + " && " + forOut
	case in:
		return forIn
	}
	return forOut
}
