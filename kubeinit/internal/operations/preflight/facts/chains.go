package facts

import (
	"net/netip"
	"slices"
	"strings"
)

// chainReader reads listings of firewall chains, line by line.
type chainReader struct {
	chain  Chain
	hook   string // of a base chain
	closed bool   // an earlier rule of the chain drops packets
}

// nft reads a line of "nft list chains" or "nft list chain". Of accept rules it understands only
// those with one address match and no other condition:
//
//	ip saddr { 10.128.0.0/14, 192.168.20.0/24 } counter packets 0 bytes 0 accept comment "from pods"
func (r *chainReader) nft(f *Facts, line string) {
	rule, _, _ := strings.Cut(line, " comment ")
	fields := strings.FieldsFunc(rule, func(r rune) bool { return strings.ContainsRune(" \t{},", r) })
	switch {
	case len(fields) == 0:
	case len(fields) >= 3 && fields[0] == "table":
		*r = chainReader{chain: Chain{Family: safeName(fields[1]), Table: safeName(fields[2])}}
	case len(fields) >= 2 && fields[0] == "chain":
		*r = chainReader{chain: Chain{r.chain.Family, r.chain.Table, safeName(fields[1])}}
	case len(fields) >= 4 && fields[0] == "type":
		if r.hook = fields[3]; strings.Contains(line, "policy drop") {
			r.drops(f, true)
		}
	default:
		r.rule(f, fields)
	}
}

// safeName returns a name that is safe in a command, or else nothing.
func safeName(word string) string {
	if !isName(word) {
		return ""
	}
	return word
}

func (r *chainReader) rule(f *Facts, fields []string) {
	if i := slices.Index(fields, "counter"); i >= 0 && i+4 < len(fields) && fields[i+1] == "packets" {
		fields = slices.Delete(fields, i, i+5)
	}
	// nft prints an iptables target that it cannot translate as xt target "REJECT" or # xt_REJECT.
	verdict := slices.IndexFunc(fields, func(s string) bool {
		return s == "drop" || s == "reject" || s == `"REJECT"` || s == "xt_REJECT"
	})
	if verdict >= 0 {
		r.closed = true
		r.drops(f, verdict == 0 || slices.Contains([]string{"log", "xt", "#", "counter"}, fields[0]) && !slices.Contains(fields, "match"))
		return
	}
	n := len(fields) - 1
	if n < 3 || r.closed || r.hook == "input" || fields[n] != "accept" || fields[0] != "ip" && fields[0] != "ip6" || fields[1] != "saddr" && fields[1] != "daddr" {
		return
	}
	var accepts []ForwardAccept
	for _, word := range fields[2:n] {
		prefix, err := netip.ParsePrefix(word)
		if a, addrErr := netip.ParseAddr(word); addrErr == nil {
			prefix, err = netip.PrefixFrom(a, a.BitLen()), nil
		}
		if err != nil {
			return // a further condition
		}
		accepts = append(accepts, ForwardAccept{baseOf(r.chain), fields[1] == "saddr", prefix})
	}
	if len(f.ForwardAccepts)+len(accepts) <= maxEntry {
		f.ForwardAccepts = append(f.ForwardAccepts, accepts...)
	}
}

// baseOf returns the base chain that jumps to a chain of ufw or firewalld, and any other
// chain itself.
func baseOf(c Chain) Chain {
	switch c.Chain {
	case "ufw-user-forward", "ufw6-user-forward":
		c.Chain = "FORWARD"
	case "filter_FWD_policy_kubeinit_allow":
		c.Chain = "filter_FORWARD"
	}
	return c
}

// drops records that the chain drops some packets, or all that reach this point.
func (r *chainReader) drops(f *Facts, all bool) {
	list := &f.InputFilters
	switch {
	case r.hook == "forward" && all:
		list = &f.ForwardDrops
	case r.hook != "input":
		return
	}
	if !slices.Contains(*list, r.chain) && len(*list) < maxEntry {
		*list = append(*list, r.chain)
	}
}

// legacyWords translates the options of iptables that rule understands.
var legacyWords = strings.NewReplacer(" -s ", " ip saddr ", " -d ", " ip daddr ", " -j ACCEPT", " accept", " -j DROP", " drop", " -j REJECT", " reject")

// legacy reads a line of "iptables-legacy -S": "-P FORWARD DROP" or "-A FORWARD -s 10.0.0.0/8 -j ACCEPT".
func (r *chainReader) legacy(f *Facts, line string) {
	fields := strings.Fields(legacyWords.Replace(line))
	if len(fields) < 3 {
		return
	}
	if c := (Chain{"ip", "filter", safeName(fields[1])}); c != r.chain || fields[0] == "-P" {
		*r = chainReader{chain: c, hook: strings.ToLower(c.Chain)}
	}
	switch {
	case fields[0] != "-P":
		r.rule(f, fields[2:])
	case fields[2] == "DROP":
		r.drops(f, true)
	default:
		return // an empty table, as after any call of iptables-legacy
	}
	f.IPTablesLegacy = true
}

// Filters says whether packets of an address pass the chain.
func (c Chain) Filters(a netip.Addr) bool {
	return c.Family == "inet" || c.Family == "ip" && a.Is4() || c.Family == "ip6" && a.Is6()
}
