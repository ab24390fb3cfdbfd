package firewall

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
)

// renderCommands are the commands for each host that runs ufw or firewalld.
func renderCommands(inv *inventory.Inventory, kind Kind) string {
	var b strings.Builder
	b.WriteString("# Run each section as root on its host. The rules persist across reboots.\n")
	for i := range inv.Hosts {
		h := &inv.Hosts[i]
		// Both accept ICMP by default.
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
	source bool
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

// pick returns the word for a source or for a destination, followed by the address.
func (m match) pick(source, destination string) string {
	if m.source {
		return source + FormatPrefixes([]netip.Prefix{m.prefix})[0]
	}
	return destination + FormatPrefixes([]netip.Prefix{m.prefix})[0]
}

// ufwCommands prepend the rules, so that they win over deny rules (ufw(8)).
func ufwCommands(rules []Rule) []string {
	var commands []string
	for _, r := range rules {
		switch {
		case r.Forward:
			for _, m := range r.matches() {
				commands = append(commands, "ufw route prepend allow "+m.pick("from ", "to "))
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

// firewalldCommands put the rules into two policies, which apply before any zone, whichever
// zone an interface is in (firewalld.policies(5)).
func firewalldCommands(rules []Rule) []string {
	var commands []string
	for _, policy := range []struct{ name, egress string }{{"kubeinit-in", "HOST"}, {"kubeinit", "ANY"}} {
		var options []string
		for _, r := range rules {
			if r.Forward != (policy.egress == "ANY") {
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
		text += " family=" + map[bool]string{true: "ipv4", false: "ipv6"}[m.prefix.Addr().Is4()] + m.pick(" source address=", " destination address=")
	}
	if !r.Forward {
		text += fmt.Sprintf(" port port=%d protocol=%s", r.Port, r.Protocol)
	}
	return text + " accept"
}

// iptablesCommands insert the rules into a chain, and into the file that is loaded at boot.
func iptablesCommands(f *facts.Facts, c facts.Chain, rules []Rule) []string {
	program := c.Family + "tables"
	if f.IPTablesLegacy {
		program += "-legacy"
	}
	var commands []string
	var lines string
	for _, r := range rules {
		for _, m := range r.matches() {
			args := "-I " + c.Chain
			if m.prefix.IsValid() {
				args += m.pick(" -s ", " -d ")
			}
			if !r.Forward {
				args += fmt.Sprintf(" -p %s --dport %d", r.Protocol, r.Port)
			}
			commands, lines = append(commands, program+" "+args+" -j ACCEPT"), lines+args+` -j ACCEPT\n`
		}
	}
	for _, file := range f.IPTablesFiles {
		if strings.Contains(file, "6") == (c.Family == "ip6") {
			commands = append(commands, `sed -i '/^\*filter/,/^COMMIT/s,^COMMIT,`+lines+`&,' `+file)
		}
	}
	return commands
}

// nftCommands insert the rules into a chain, and into /etc/nftables.conf if that has its table.
func nftCommands(f *facts.Facts, c facts.Chain, rules []Rule) []string {
	var lines []string
	for _, r := range rules {
		for _, condition := range nftMatches(r) {
			if !strings.Contains(condition, ",") && r.Forward {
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

// AcceptIn is the command that adds rules to a chain, through the program that owns the chain:
// ufw and firewalld discard the rules of others when they reload, and iptables refuses a table
// with rules that it cannot read.
func AcceptIn(f *facts.Facts, c facts.Chain, rules []Rule) string {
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
