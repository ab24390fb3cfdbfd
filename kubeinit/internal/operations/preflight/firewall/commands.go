package firewall

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
)

// renderCommands returns a section of shell commands for each host. kind is UFW or Firewalld.
func renderCommands(inv *inventory.Inventory, kind Kind) string {
	var b strings.Builder
	b.WriteString("# Run each section as root on its host. The rules persist across reboots.\n")
	for i := range inv.Hosts {
		h := &inv.Hosts[i]
		// ufw and firewalld accept ICMP by default.
		rules := slices.DeleteFunc(rulesOf(inv, h), func(r Rule) bool { return r.Protocol == "icmp" })
		commands := ufwCommands
		if kind == Firewalld {
			commands = firewalldCommands
		}
		fmt.Fprintf(&b, "\n# %s (%s, site %s)\n%s\n", h.Name, h.NodeIP, h.Site, strings.Join(commands(rules), "\n"))
	}
	return b.String()
}

// match is one address condition of a rule. The zero value matches all packets.
type match struct {
	source bool // prefix applies to the source address, and not to the destination address
	prefix netip.Prefix
}

// matches splits a rule for firewalls that take one address per rule.
func (r Rule) matches() []match {
	var all []match
	for _, p := range r.From {
		all = append(all, match{true, p})
	}
	for _, p := range r.To {
		all = append(all, match{false, p})
	}
	if all == nil {
		return []match{{}}
	}
	return all
}

// format returns a keyword followed by the prefix of the match, such as "from 10.0.0.0/8". The keyword is source if the
// match tests the source address, and otherwise destination.
func (m match) format(source, destination string) string {
	if m.source {
		return source + FormatPrefixes([]netip.Prefix{m.prefix})[0]
	}
	return destination + FormatPrefixes([]netip.Prefix{m.prefix})[0]
}

// ufwCommands returns the commands that add rules to ufw. They prepend the rules, which thus win over deny rules (ufw(8)).
func ufwCommands(rules []Rule) []string {
	var commands []string
	for _, r := range rules {
		switch {
		case r.Forward:
			for _, m := range r.matches() {
				commands = append(commands, "ufw route prepend allow "+m.format("from ", "to "))
			}
		case r.From == nil:
			commands = append(commands, fmt.Sprintf("ufw prepend allow %d/%s", r.Port, r.Protocol))
		default:
			commands = append(commands, fmt.Sprintf("for a in %s; do ufw prepend allow proto %s from $a to any port %d; done",
				strings.Join(FormatPrefixes(r.From), " "), r.Protocol, r.Port))
		}
	}
	return commands
}

// firewalldCommands returns the commands that add rules to firewalld: one policy gets the input rules, and another policy
// gets the forward rules. Policies apply before any zone, whichever zone an interface is in (firewalld.policies(5)).
func firewalldCommands(rules []Rule) []string {
	var commands []string
	// The egress zone HOST selects the packets for the host itself, and ANY selects the forwarded packets.
	for _, policy := range []struct{ name, egress string }{{"kubeinit-in", "HOST"}, {"kubeinit", "ANY"}} {
		policyForwards := policy.egress == "ANY"
		var options []string
		for _, r := range rules {
			if r.Forward != policyForwards {
				continue
			}
			for _, m := range r.matches() {
				options = append(options, " --add-rich-rule='"+richRule(r, m)+"'")
			}
		}
		if options == nil {
			continue
		}
		set := "firewall-cmd --permanent --policy=" + policy.name
		// The commands create the policy unless it exists, set its zones, and add the rules.
		commands = append(commands,
			fmt.Sprintf("{ firewall-cmd --permanent --info-policy=%[1]s >/dev/null 2>&1 || firewall-cmd --permanent --new-policy=%[1]s; }", policy.name),
			set+" --add-ingress-zone=ANY", set+" --add-egress-zone="+policy.egress, set+strings.Join(options, ""))
	}
	return append(commands, "firewall-cmd --reload")
}

// richRule is a rule in the language of firewalld.richlanguage(5).
func richRule(r Rule, m match) string {
	text := "rule"
	if m.prefix.IsValid() {
		family := "ipv6"
		if m.prefix.Addr().Is4() {
			family = "ipv4"
		}
		text += " family=" + family + m.format(" source address=", " destination address=")
	}
	if !r.Forward {
		text += fmt.Sprintf(" port port=%d protocol=%s", r.Port, r.Protocol)
	}
	return text + " accept"
}

// iptablesCommands returns the commands that insert rules into a chain, and into the files that are loaded at boot.
func iptablesCommands(f *facts.Facts, c facts.Chain, rules []Rule) []string {
	program := c.Family + "tables" // iptables or ip6tables
	if f.IPTablesLegacy {
		program += "-legacy"
	}
	var commands []string
	var lines strings.Builder // the same rules for the files, as replacement text of sed
	for _, r := range rules {
		for _, m := range r.matches() {
			args := "-I " + c.Chain
			if m.prefix.IsValid() {
				args += m.format(" -s ", " -d ")
			}
			if !r.Forward {
				args += fmt.Sprintf(" -p %s --dport %d", r.Protocol, r.Port)
			}
			commands = append(commands, program+" "+args+" -j ACCEPT")
			lines.WriteString(args + ` -j ACCEPT\n`)
		}
	}
	for _, file := range f.IPTablesFiles {
		fileIsIPv6 := strings.Contains(file, "6") // rules.v6 or ip6tables
		if fileIsIPv6 == (c.Family == "ip6") {
			// sed inserts the rules before the COMMIT of the table filter.
			commands = append(commands, `sed -i '/^\*filter/,/^COMMIT/s,^COMMIT,`+lines.String()+`&,' `+file)
		}
	}
	return commands
}

// nftCommands returns the commands that insert rules into a chain. If /etc/nftables.conf defines the table of the chain,
// the commands also append the rules to that file.
func nftCommands(f *facts.Facts, c facts.Chain, rules []Rule) []string {
	var lines []string
	for _, r := range rules {
		for _, condition := range nftMatches(r) {
			singlePrefix := !strings.Contains(condition, ",")
			if singlePrefix && r.Forward { // A single prefix needs no braces.
				condition = strings.NewReplacer("{ ", "", " }", "").Replace(condition)
			}
			lines = append(lines, fmt.Sprintf("insert rule %s %s %s %saccept", c.Family, c.Table, c.Chain, condition))
		}
	}
	if slices.Contains(f.KeptTables, c.Family+" "+c.Table) {
		return []string{`printf '%s\n' '` + strings.Join(lines, "' '") + "' | tee -a /etc/nftables.conf | nft -f -"}
	}
	return []string{"nft " + strings.Join(lines, " && nft ")}
}

// AcceptIn returns the command that adds rules to a chain. The command uses the program that owns the chain: ufw and
// firewalld discard the rules of other programs when they reload, and iptables refuses a table with rules that it cannot
// read. If the name of the table or the chain is unknown, the command only lists the chains.
func AcceptIn(f *facts.Facts, c facts.Chain, rules []Rule) string {
	// iptables owns the built-in chains of the table filter, in the families ip and ip6. ufw is a front end of iptables.
	iptables := c.Family != "inet" && c.Table == "filter" && (c.Chain == "INPUT" || c.Chain == "FORWARD")
	var commands []string
	switch {
	case c.Table == "" || c.Chain == "":
		return "nft list chains"
	case c.Table == "firewalld":
		commands = firewalldCommands(rules)
	case iptables && slices.Contains(f.Firewalls, "ufw"):
		commands = ufwCommands(rules)
	case iptables:
		commands = iptablesCommands(f, c, rules)
	default:
		commands = nftCommands(f, c, rules)
	}
	return strings.Join(commands, " && ")
}
