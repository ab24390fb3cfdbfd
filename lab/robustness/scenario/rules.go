package scenario

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
)

// portLists are the ports of rules. They have the lowest and the highest port, and a range across a byte boundary.
var portLists = []string{"22", "80,40000", "1-1023", "32768-65535", "22-80", "255-257,40000"}

// ruleDrawer draws the lines of one ACL, or the local rules of one site. Each rule is drawn around a flow of the scenario.
type ruleDrawer struct {
	*rand.Rand
	local             bool
	inbound, outbound []Flow
	lines             []string
}

func (sc Scenario) drawRules(r *rand.Rand, e Event) []string {
	s := sc.Site(e.Site)
	d := ruleDrawer{Rand: r, local: e.Kind == LocalRules}
	enforces := func(at Endpoint) bool { return at.Site.N == s.N || !d.local && at.Site.Org() == s.Org() }
	for _, f := range sc.Pairs() {
		copies := 1
		if f.To.Is(Internet) || f.To.Netstack() { // these few flows have enforcing code of their own
			copies = 2
		}
		if enforces(f.To) {
			d.inbound = append(d.inbound, slices.Repeat([]Flow{f}, copies)...)
		} else if enforces(f.From) && f.To.Site.Org() != s.Org() {
			d.outbound = append(d.outbound, f)
		}
	}
	if e.Kind == LostLaptop {
		laptop := sc.FirstMember(s)
		d.add("allow from %v to any", laptop.Mesh[0])
		d.add("deny from site:%s to any", laptop.SiteName)
	}
	closed := r.IntN(2) == 0
	count := 15
	if d.local {
		count = 4
	}
	for range count {
		// Most rules differ from the verdict of the flows that no rule matches.
		d.addRule("", (r.IntN(4) > 0) == (closed || e.Deny), d.inbound)
	}
	if closed && !d.local && !e.Deny {
		d.add("allow from %s to any", d.name(pick(r, d.inbound).From, true))
		d.add("deny from any to any")
	}
	for i := 0; i < count/3 && d.outbound != nil; i++ {
		d.addRule("outbound ", i == 0 && !d.local, d.outbound)
	}
	d.addDNSRules()
	return d.lines
}

func (d *ruleDrawer) add(format string, args ...any) {
	d.lines = append(d.lines, fmt.Sprintf(format, args...))
}

func action(allow bool) string {
	if allow {
		return "allow"
	}
	return "deny"
}

func (d *ruleDrawer) addRule(direction string, allow bool, flows []Flow) {
	f := pick(d.Rand, flows)
	from := d.selector(f, flows, func(f Flow) string { return d.word(f.From, f.Family, true) })
	to := d.selector(f, flows, func(f Flow) string { return d.word(f.To, f.Family, direction != "") })
	if f.To.Is(Internet) && d.IntN(3) == 0 {
		to = "internet"
	}
	protocol := pick(d.Rand, []string{"", "", " icmp", " sctp", " tcp", " tcp", " tcp", " udp", " udp", " udp"})
	if protocol == "" && from == "any" && to == "any" { // such a rule would hide all later rules
		protocol = " icmp"
	}
	if protocol != "" && protocol != " icmp" && d.IntN(4) > 0 {
		protocol += " " + pick(d.Rand, portLists)
	}
	d.add("%s%s from %s to %s%s", direction, action(allow), from, to, protocol)
}

// selector returns the word for one end of f, or defines a group that also has the words for two other flows.
func (d *ruleDrawer) selector(f Flow, flows []Flow, word func(Flow) string) string {
	switch n := d.IntN(6); {
	case n < 2:
		return "any"
	case n > 2, d.local:
		return word(f)
	}
	name := fmt.Sprint("g", len(d.lines))
	d.add("group %s = %s", name, strings.Join([]string{word(pick(d.Rand, flows)), word(pick(d.Rand, flows)), word(f)}, ", "))
	return "group:" + name
}

// word returns a name or the address of an endpoint, a prefix that contains the address, or the adjacent prefix.
func (d *ruleDrawer) word(e Endpoint, family int, mayBeOrg bool) string {
	addr := e.Mesh[family]
	bits := pick(d.Rand, [][]int{{15, 16, 22, 23, 24, 25, 26, 29, 31, 32}, {31, 32, 46, 47, 48, 64, 121, 125, 127, 128}}[family])
	switch d.IntN(8) {
	case 0, 1, 2, 3:
		return d.name(e, mayBeOrg)
	case 4:
		return addr.String()
	case 5:
		octets := addr.AsSlice()
		octets[(bits-1)/8] ^= 0x80 >> ((bits - 1) % 8)
		addr, _ = netip.AddrFromSlice(octets)
	}
	return netip.PrefixFrom(addr, bits).Masked().String()
}

func (d *ruleDrawer) name(e Endpoint, mayBeOrg bool) string {
	switch n := d.IntN(4); {
	case mayBeOrg && n == 0:
		return "org:" + e.Site.Org()
	case mayBeOrg && n == 1:
		return "site:" + e.Site.Org() + "/" + e.SiteName
	}
	return "site:" + e.SiteName
}

func (d *ruleDrawer) addDNSRules() {
	queries := slices.DeleteFunc(slices.Clone(d.inbound), func(f Flow) bool { return !f.From.Is(Host) || !f.To.Is(Host) || f.To.Site.Domain() == "" })
	for range min(d.IntN(3), len(queries)) {
		f := pick(d.Rand, queries)
		d.add("%s from %s to %s", action(d.IntN(3) == 0), d.name(f.From, true), pick(d.Rand, []string{"dns", "dns:" + f.To.SiteName}))
	}
}

// drawImports draws entries for the prefixes and the domain of each site that is not own. Some entries are too narrow,
// or name the wrong organisation.
func (sc Scenario) drawImports(r *rand.Rand, own func(Site) bool) (imports []Import) {
	for _, s := range sc.AllSites() {
		if own(s) {
			continue
		}
		from := []string{"", s.Org(), s.Org(), pick(r, sc.AllSites()).Org(), "org9"}
		lan := netip.PrefixFrom(s.Addrs(LANSubnet, LANHost)[0], pick(r, []int{16, 16, 24, 24, 29})).Masked()
		imports = append(imports, Import{Prefix: lan, From: pick(r, from)}, Import{Prefix: s.Ranges()[1], From: pick(r, from)})
		if s.Domain() != "" && r.IntN(4) > 0 {
			imports = append(imports, Import{Domain: s.Domain(), From: pick(r, from)})
		}
	}
	return imports
}
