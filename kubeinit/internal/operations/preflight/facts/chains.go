package facts

import (
	"net/netip"
	"slices"
	"strings"
)

// chainReader parses listings of firewall chains, line by line, and remembers the chain that the lines belong to.
// The aim is to find out whether the host's firewall would block a cluster. The reader does not evaluate the rules in
// full, and records only three things:
//
//   - input chains that drop any packets, in Facts.InputFilters
//   - forward chains that drop all packets which no earlier rule has accepted, in Facts.ForwardDrops
//   - rules that accept a whole prefix, and so are exceptions to such a drop, in Facts.ForwardAccepts
type chainReader struct {
	chain     Chain  // the current chain
	hook      string // the netfilter hook, such as input or forward, if the current chain is a base chain
	afterDrop bool   // an earlier rule of the chain drops packets, so a later accept rule may never apply
}

// parseNFT parses a line of "nft list chains" or "nft list chain". It recognises an accept rule only if the rule has
// one address match and no other condition:
//
//	ip saddr { 10.128.0.0/14, 192.168.20.0/24 } counter packets 0 bytes 0 accept comment "from pods"
func (r *chainReader) parseNFT(f *Facts, line string) {
	rule, _, _ := strings.Cut(line, " comment ")
	fields := strings.FieldsFunc(rule, func(r rune) bool { return strings.ContainsRune(" \t{},", r) })
	switch {
	case len(fields) == 0: // an empty line or a closing brace
	case len(fields) >= 3 && fields[0] == "table":
		*r = chainReader{chain: Chain{Family: safeName(fields[1]), Table: safeName(fields[2])}}
	case len(fields) >= 2 && fields[0] == "chain":
		*r = chainReader{chain: Chain{r.chain.Family, r.chain.Table, safeName(fields[1])}}
	case len(fields) >= 4 && fields[0] == "type": // type filter hook forward priority filter; policy drop;
		r.hook = fields[3]
		if strings.Contains(line, "policy drop") {
			r.recordDrop(f, true) // A policy applies to all packets.
		}
	default:
		r.parseRule(f, fields)
	}
}

// safeName returns word if it is safe in a shell command, and otherwise "".
func safeName(word string) string {
	if !isName(word) {
		return ""
	}
	return word
}

// parseRule records what a rule of the current chain drops or accepts. fields are the words of the rule in nft's syntax.
func (r *chainReader) parseRule(f *Facts, fields []string) {
	// The five words "counter packets N bytes N" do not affect which packets match.
	if i := slices.Index(fields, "counter"); i >= 0 && i+4 < len(fields) && fields[i+1] == "packets" {
		fields = slices.Delete(fields, i, i+5)
	}
	// nft prints an iptables target that it cannot translate as xt target "REJECT" or # xt_REJECT.
	verdict := slices.IndexFunc(fields, func(s string) bool {
		return s == "drop" || s == "reject" || s == `"REJECT"` || s == "xt_REJECT"
	})
	if verdict >= 0 {
		r.afterDrop = true
		// The rule drops all packets if it has no condition: it begins with the verdict, or with a statement such as log,
		// and has no iptables match ("xt match").
		beginsWithStatement := slices.Contains([]string{"log", "xt", "#", "counter"}, fields[0])
		onlyStatements := beginsWithStatement && !slices.Contains(fields, "match")
		r.recordDrop(f, verdict == 0 || onlyStatements)
		return
	}
	// An accept rule counts only before the chain's first drop, and only outside input chains. A chain without a hook
	// counts too, because ufw and firewalld keep their forward rules in such chains.
	if r.afterDrop || r.hook == "input" {
		return
	}
	r.recordAccept(f, fields)
}

// recordAccept adds a rule of the form "ip|ip6 saddr|daddr ADDRESS... accept" to Facts.ForwardAccepts, with an entry for
// each address. It ignores all other rules.
func (r *chainReader) recordAccept(f *Facts, fields []string) {
	last := len(fields) - 1
	if last < 3 || fields[last] != "accept" {
		return
	}
	matchesIP := fields[0] == "ip" || fields[0] == "ip6"
	matchesAddress := fields[1] == "saddr" || fields[1] == "daddr"
	if !matchesIP || !matchesAddress {
		return
	}
	var accepts []ForwardAccept
	for _, word := range fields[2:last] {
		prefix, err := netip.ParsePrefix(word)
		if a, addrErr := netip.ParseAddr(word); addrErr == nil {
			prefix, err = netip.PrefixFrom(a, a.BitLen()), nil
		}
		if err != nil {
			return // The word is not an address, so the rule has a further condition.
		}
		accepts = append(accepts, ForwardAccept{baseOf(r.chain), fields[1] == "saddr", prefix})
	}
	if len(f.ForwardAccepts)+len(accepts) <= maxEntry {
		f.ForwardAccepts = append(f.ForwardAccepts, accepts...)
	}
}

// baseOf maps the chains in which ufw and firewalld keep the administrator's forward rules to the base chain that leads
// to them. It returns any other chain unchanged.
func baseOf(c Chain) Chain {
	switch c.Chain {
	case "ufw-user-forward", "ufw6-user-forward":
		c.Chain = "FORWARD"
	case "filter_FWD_policy_kubeinit_allow":
		c.Chain = "filter_FORWARD"
	}
	return c
}

// recordDrop records that the current chain drops some packets, or, if all is set, every packet that reaches this point.
// Any drop counts in an input chain, but only a drop of all packets counts in a forward chain.
func (r *chainReader) recordDrop(f *Facts, all bool) {
	var list *[]Chain
	switch {
	case r.hook == "forward" && all:
		list = &f.ForwardDrops
	case r.hook == "input":
		list = &f.InputFilters
	default:
		return
	}
	if !slices.Contains(*list, r.chain) && len(*list) < maxEntry {
		*list = append(*list, r.chain)
	}
}

// legacyWords translates options of iptables into the words of nft that parseRule recognises.
var legacyWords = strings.NewReplacer(" -s ", " ip saddr ", " -d ", " ip daddr ", " -j ACCEPT", " accept", " -j DROP", " drop", " -j REJECT", " reject")

// parseLegacy parses a line of "iptables-legacy -S": the policy of a chain, as in "-P FORWARD DROP", or a rule, as in
// "-A FORWARD -s 10.0.0.0/8 -j ACCEPT".
func (r *chainReader) parseLegacy(f *Facts, line string) {
	fields := strings.Fields(legacyWords.Replace(line))
	if len(fields) < 3 {
		return
	}
	// Each line names its chain. The built-in chains INPUT and FORWARD are named after their hooks.
	isPolicy := fields[0] == "-P"
	if c := (Chain{"ip", "filter", safeName(fields[1])}); c != r.chain || isPolicy {
		*r = chainReader{chain: c, hook: strings.ToLower(c.Chain)}
	}
	switch {
	case !isPolicy:
		r.parseRule(f, fields[2:])
	case fields[2] == "DROP":
		r.recordDrop(f, true)
	default:
		return // The policy ACCEPT does not show that the table is in use: any call of iptables-legacy creates an empty table.
	}
	f.IPTablesLegacy = true
}

// Filters reports whether the chain handles packets of the address family of a.
func (c Chain) Filters(a netip.Addr) bool {
	switch c.Family {
	case "inet":
		return true
	case "ip":
		return a.Is4()
	case "ip6":
		return a.Is6()
	}
	return false
}
