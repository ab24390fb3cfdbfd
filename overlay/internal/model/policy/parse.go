// Package policy parses and evaluates the ACL with which an organisation says which senders may open
// connections to its sites (docs/policy.md). It is pure.
//
// ParseFile turns a text into a list of Rule values, in which the first matching rule decides. At resolves the names
// in the rules to the addresses of the members, and returns the Filter that one gateway applies to packets.
// For the operator, File.Check runs the tests in the text and warns of rules without effect, and Diff lists the
// connections whose verdict a change alters.
//
// Terms:
//   - An end of a rule is its source or its destination (Who). The gateway of the destination applies an inbound rule.
//     The gateway of the source applies an outbound rule, and only to connections to other organisations.
//   - An allow rule is bound to the owner of the site or prefix that it names, so that a later owner does not inherit
//     the access. The owner of a prefix is called its Holder.
package policy

import (
	"cmp"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Limits of a policy.
const (
	MaxText  = 128 << 10
	MaxRules = 2000 // each port of a list and each member of a group counts as one
)

// A gateway logs DenialBurst denied packets at once, and then DenialsPerSecond.
const (
	DenialsPerSecond = 1
	DenialBurst      = 10
)

// Protocol is an IP protocol number; zero means any protocol.
type Protocol uint8

// The protocols that have names here. ICMP stands for ICMPv6 too.
const (
	ICMP   Protocol = 1
	TCP    Protocol = 6
	UDP    Protocol = 17
	ICMPv6 Protocol = 58
	SCTP   Protocol = 132
)

var protocols = map[string]Protocol{"icmp": ICMP, "tcp": TCP, "udp": UDP, "sctp": SCTP}

// String returns the name that rules use, or else the number.
func (p Protocol) String() string {
	for name, number := range protocols {
		isICMPv6 := number == ICMP && p == ICMPv6
		if number == p || isICMPv6 {
			return name
		}
	}
	return fmt.Sprint("protocol ", uint8(p))
}

// HasPorts reports whether the header begins with two ports.
func (p Protocol) HasPorts() bool { return p == TCP || p == UDP || p == SCTP }

// ParseProtocol reads a name.
func ParseProtocol(name string) (Protocol, error) {
	if p, ok := protocols[strings.ToLower(name)]; ok {
		return p, nil
	}
	return 0, inputerr.Value(fmt.Sprintf("protocol %.40q", name), "tcp, udp, sctp or icmp")
}

// Who is one end of a rule: its source or its destination. It has a prefix or names; the zero value means any.
type Who struct {
	Organisation, Site string
	Prefix             netip.Prefix
	Certificate        string // the common name of an OpenVPN client of Site; with a Prefix, only its addresses there
	Holder             Holder // in an allow rule: the only holder whose addresses within Prefix match
	Internet           bool   // the destinations of an exit
	DNS                bool   // the DNS servers of Site, or of all sites

	withOverlays bool // only in a Filter: Prefix stands for some overlay addresses too; see overlaysWithin
	allowing     bool // only in Filter.BesideMesh: the name has other addresses in an allow rule than in a deny rule
	ownClient    bool // Certificate stands only for a client of the gateway that applies the rule; see ParseLocal
}

// Named reports whether w names an organisation or a site.
func (w Who) Named() bool { return w.Organisation != "" || w.Site != "" }

func (w Who) name() string { return cmp.Or(w.Site, w.Organisation) }

// plain returns w as a word of a rule. It omits the organisation of a site, which the signed text has only in comments.
func (w Who) plain() string {
	switch {
	case w.Internet:
		return "internet"
	case w.DNS:
		return strings.TrimSuffix("dns:"+w.Site, ":")
	case w.Certificate != "":
		return "cert:" + w.Site + "/" + w.Certificate
	case w.Site != "":
		return "site:" + w.Site
	case w.Organisation != "":
		return "org:" + w.Organisation
	case w.Prefix.IsValid():
		return w.Prefix.String()
	}
	return "any"
}

// Rule has one source, one destination and one range of ports. A line of a policy yields a Rule for each combination.
type Rule struct {
	Line      int // zero for a rule that is not of the signed policy
	Text      string
	Allow     bool
	From, To  Who
	Protocol  Protocol
	Low, High uint16 // the range of destination ports; zero means any port
	NewOnly   bool   // the rule does not apply to established connections
	Outbound  bool   // the gateway of the source applies the rule to connections to other organisations

	OnlyForwarded bool // within the site, this built-in rule of an exit spares the peers behind host tunnels

	// siteOnly limits a deny rule for the site of an exit to the site itself. Otherwise such a rule also denies the
	// internet behind that exit; see Member.rulesOf.
	siteOnly bool
}

// Inbound reports whether the gateway of the destination applies the rule to packets.
func (r Rule) Inbound() bool { return !r.Outbound && !r.To.DNS }

// Extended reports whether the rule uses a feature that the signed text has only in comments:
// outbound, the destinations dns and internet, or a certificate.
func (r Rule) Extended() bool { return !r.Inbound() || r.To.Internet || r.namesCertificate() }

// remote returns the end of the rule that may be of another organisation.
func (r *Rule) remote() *Who {
	if r.Outbound {
		return &r.To
	}
	return &r.From
}

// checkEnds refuses the sources and destinations with which a rule can never have an effect.
func (r Rule) checkEnds() error {
	selectsHosts := r.From.Prefix.IsValid() || r.From.Certificate != ""
	switch {
	case r.From.Internet || r.From.DNS:
		return inputerr.Value(r.From.plain()+" is not a source", `it after "to"`)
	case r.To.DNS && (r.Outbound || r.Protocol != 0 || selectsHosts):
		return inputerr.Value("a gateway sends the DNS queries of all its hosts", "allow|deny from any|org:NAME|site:NAME to dns, and nothing else in the line")
	case r.Outbound && r.To.Certificate != "":
		return inputerr.Value(r.To.plain()+" is a client of this organisation", `the rule without "outbound"`)
	case !r.Outbound && r.To.Site == "" && r.To.Organisation != "":
		return inputerr.Value("this rule is for the sites of its own organisation", `"to any" for all of them, or "outbound" before the rule`)
	}
	return nil
}

// localPrefix begins the text of a local rule. Peers read the prefix in verdicts, so the prefix must not change.
const localPrefix = "local rule "

// IsLocal reports whether the text of a rule or of a verdict names a local rule.
func IsLocal(text string) bool { return strings.HasPrefix(text, localPrefix) }

// Place names the rule in a message: "line 3" or "local rule 3".
func (r Rule) Place() string {
	if r.Line != 0 {
		return fmt.Sprint("line ", r.Line)
	}
	place, _, _ := strings.Cut(r.Text, ":")
	return place
}

// wordsOf returns the words of a line, without its comment.
func wordsOf(line string) []string {
	line, _, _ = strings.Cut(line, "#")
	return strings.Fields(strings.ToLower(line))
}

// appendRules parses the words of a line, and returns rules with the rules of that line appended. The syntax is
//
//	[outbound] allow|deny from WHO to WHERE [PROTOCOL [PORTS]]
//
// pairs has one rule for each combination of a source and a destination, without ports.
func appendRules(rules []Rule, line int, words []string, groups map[string][]Who) (_, pairs []Rule, err error) {
	r := Rule{Line: line, Text: strings.Join(words, " ")}
	if len(words) > 0 && words[0] == "outbound" {
		r.Outbound = true
		words = words[1:]
	}
	hasVerdict := len(words) > 0 && (words[0] == "allow" || words[0] == "deny")
	if len(words) < 5 || !hasVerdict || words[1] != "from" || words[3] != "to" {
		return rules, nil, inputerr.Value(fmt.Sprintf("%.60q", r.Text), "allow|deny from WHO to WHERE [PROTOCOL [PORTS]]")
	}
	r.Allow = words[0] == "allow"
	sources, badSource := parseMembers(words[2], groups)
	destinations, badDestination := parseMembers(words[4], groups)
	if len(words) > 5 {
		r.Protocol, err = ParseProtocol(words[5])
	}
	if err := cmp.Or(badSource, badDestination, err); err != nil {
		return rules, nil, err
	}
	portWords := words[min(len(words), 6):]
	for _, r.From = range sources {
		for _, r.To = range destinations {
			if err := r.checkEnds(); err != nil {
				return rules, nil, err
			}
			if !r.Outbound {
				r.To.Organisation = "" // the destination of an inbound rule is always of the policy's own organisation
			}
			if rules, err = r.appendPorts(rules, portWords); err != nil {
				return rules, nil, err
			}
			pairs = append(pairs, r)
		}
	}
	return rules, pairs, nil
}

// parseMembers returns the members of a group, or else what the word stands for.
func parseMembers(word string, groups map[string][]Who) ([]Who, error) {
	name, ok := strings.CutPrefix(word, "group:")
	if !ok {
		w, err := parseWho(word)
		return []Who{w}, err
	}
	if groups[name] == nil {
		return nil, inputerr.Value(fmt.Sprintf("unknown group %.40q", name), "a line \"group NAME = MEMBER, MEMBER\" earlier in the same policy")
	}
	return groups[name], nil
}

// parseWho parses a source or a destination that is not a group.
func parseWho(word string) (Who, error) {
	if word == "any" {
		return Who{}, nil
	}
	if word == "internet" {
		return Who{Internet: true}, nil
	}
	if word == "dns" {
		return Who{DNS: true}, nil
	}
	if name, ok := strings.CutPrefix(word, "dns:"); ok && wire.CheckName(name) == nil {
		return Who{DNS: true, Site: name}, nil
	}
	if name, ok := strings.CutPrefix(word, "org:"); ok && wire.CheckName(name) == nil {
		return Who{Organisation: name}, nil
	}
	if name, ok := strings.CutPrefix(word, "site:"); ok {
		if wire.CheckName(name) == nil {
			return Who{Site: name}, nil
		}
		organisation, site, _ := strings.Cut(name, "/")
		if wire.CheckName(organisation) == nil && wire.CheckName(site) == nil {
			return Who{Organisation: organisation, Site: site}, nil
		}
	}
	if client, ok := strings.CutPrefix(word, "cert:"); ok {
		site, name, _ := strings.Cut(client, "/")
		if wire.CheckName(site) != nil || name == "" || strings.Contains(name, "/") {
			return Who{}, inputerr.Value(fmt.Sprintf("%.80q", word), "cert:SITE/COMMON-NAME")
		}
		return Who{Site: site, Certificate: name}, nil
	}
	p, _ := netip.ParsePrefix(word) // p is invalid after an error, which is checked below
	if a, err := netip.ParseAddr(word); err == nil && a.Zone() == "" {
		p = netip.PrefixFrom(a, a.BitLen())
	}
	if !p.IsValid() || p.Addr().Is4In6() {
		return Who{}, inputerr.Value(fmt.Sprintf("%.80q", word), "any, org:NAME, site:NAME, group:NAME, internet, dns, an address or a prefix")
	}
	if p != p.Masked() {
		return Who{}, inputerr.Value(fmt.Sprintf("%v has host bits", p), fmt.Sprintf("%v, or %v alone", p.Masked(), p.Addr()))
	}
	return Who{Prefix: p}, nil
}

// appendPorts appends a copy of r for each port or range of ports in words. Without words, it appends r once, for any port.
func (r Rule) appendPorts(rules []Rule, words []string) ([]Rule, error) {
	if len(words) > 0 && !r.Protocol.HasPorts() {
		return rules, inputerr.Value("icmp has no ports", "nothing after it")
	}
	// Without words, SplitSeq yields one empty part, so the loop runs once.
	for part := range strings.SplitSeq(strings.Join(words, " "), ",") {
		if len(words) > 0 {
			low, high, isRange := strings.Cut(part, "-")
			if !isRange {
				high = low
			}
			r.Low, r.High = parsePort(low), parsePort(high)
			if r.Low == 0 || r.High < r.Low {
				return rules, inputerr.Value(fmt.Sprintf("ports %.40q", part), "1 to 65535, as in 22,8000-8080")
			}
		}
		if len(rules) == MaxRules {
			return rules, inputerr.Value("", fmt.Sprintf("%d rules at most; each port of a list and each member of a group counts as one", MaxRules))
		}
		rules = append(rules, r)
	}
	return rules, nil
}

// parsePort returns the port number in text, or 0 if text is not a port.
func parsePort(text string) uint16 {
	n, err := strconv.ParseUint(strings.TrimSpace(text), 10, 16)
	if err != nil {
		return 0
	}
	return uint16(n)
}
