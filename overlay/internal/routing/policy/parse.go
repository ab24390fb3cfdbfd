// Package policy parses and evaluates the ACL with which an organisation says which senders may open
// connections to its sites (docs/policy.md). It is pure.
package policy

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/records/wire"
)

// Limits of a policy.
const (
	MaxText  = 128 << 10
	MaxRules = 2000 // each of a list of ports counts as one
)

// Protocol is a number of the IANA; zero means any.
type Protocol uint8

// The protocols that have names here. ICMP stands for ICMPv6 too.
const (
	ICMP   Protocol = 1
	TCP    Protocol = 6
	UDP    Protocol = 17
	ICMPv6 Protocol = 58
	SCTP   Protocol = 132
)

// HasPorts reports whether the header begins with two ports.
func (p Protocol) HasPorts() bool { return p == TCP || p == UDP || p == SCTP }

// ParseProtocol reads a name.
func ParseProtocol(name string) (Protocol, error) {
	if p, ok := map[string]Protocol{"icmp": ICMP, "tcp": TCP, "udp": UDP, "sctp": SCTP}[strings.ToLower(name)]; ok {
		return p, nil
	}
	return 0, fmt.Errorf("protocol %.40q: want tcp, udp, sctp or icmp", name)
}

// Who is one end of a rule. One field at most is set; none means any.
type Who struct {
	Organisation, Site string
	Prefix             netip.Prefix
}

// Rule is a line of a policy, or one for each of its ranges of ports.
type Rule struct {
	Line      int
	Text      string
	Allow     bool
	From, To  Who
	Protocol  Protocol
	Low, High uint16 // ports; zero: any
	NewOnly   bool   // the rule leaves established connections alone
}

// mostFaults are named of a text that is no policy at all.
const mostFaults = 10

// Parse reads a policy. The error has a line for each fault, which begins with name.
func Parse(name, text string) (rules []Rule, _ error) {
	if len(text) > MaxText {
		return nil, fmt.Errorf("%s: %d bytes: want %d at most", name, len(text), MaxText)
	}
	var faults []error
	n := 0
	for line := range strings.Lines(text) {
		n++
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(strings.ToLower(line))
		if len(words) == 0 {
			continue
		}
		r, err := parseRule(words)
		if r.Line = n; err == nil {
			rules, err = r.appendPorts(rules, words[min(len(words), 6):])
		}
		if err != nil && len(faults) < mostFaults {
			faults = append(faults, fmt.Errorf("%s:%d: %w", name, n, err))
		}
	}
	if faults != nil {
		return nil, errors.Join(faults...)
	}
	return rules, nil
}

func parseRule(words []string) (r Rule, err error) {
	r.Text, r.Allow = strings.Join(words, " "), words[0] == "allow"
	if len(words) < 5 || !r.Allow && words[0] != "deny" || words[1] != "from" || words[3] != "to" {
		return r, fmt.Errorf("%.60q: want allow|deny from WHO to WHERE [PROTOCOL [PORTS]]", r.Text)
	}
	if r.From, err = parseWho(words[2]); err != nil {
		return r, err
	}
	if r.To, err = parseWho(words[4]); err != nil {
		return r, err
	}
	if r.To.Organisation != "" {
		return r, errors.New(`a policy is for the sites of its own organisation: want "to any" for all of them`)
	}
	if len(words) > 5 {
		r.Protocol, err = ParseProtocol(words[5])
	}
	return r, err
}

func parseWho(word string) (Who, error) {
	if word == "any" {
		return Who{}, nil
	}
	if name, ok := strings.CutPrefix(word, "org:"); ok && wire.CheckName(name) == nil {
		return Who{Organisation: name}, nil
	}
	if name, ok := strings.CutPrefix(word, "site:"); ok && wire.CheckName(name) == nil {
		return Who{Site: name}, nil
	}
	p, _ := netip.ParsePrefix(word)
	if a, err := netip.ParseAddr(word); err == nil && a.Zone() == "" {
		p = netip.PrefixFrom(a, a.BitLen())
	}
	if !p.IsValid() || p.Addr().Is4In6() {
		return Who{}, fmt.Errorf("%.80q: want any, org:NAME, site:NAME, an address or a prefix", word)
	}
	if p != p.Masked() {
		return Who{}, fmt.Errorf("%v has host bits: want %v, or %v alone", p, p.Masked(), p.Addr())
	}
	return Who{Prefix: p}, nil
}

func (r Rule) appendPorts(rules []Rule, words []string) ([]Rule, error) {
	if len(words) > 0 && !r.Protocol.HasPorts() {
		return rules, errors.New("icmp has no ports: want nothing after it")
	}
	for part := range strings.SplitSeq(strings.Join(words, " "), ",") {
		if len(words) > 0 {
			low, high, both := strings.Cut(part, "-")
			if !both {
				high = low
			}
			if r.Low, r.High = port(low), port(high); r.Low == 0 || r.High < r.Low {
				return rules, fmt.Errorf("ports %.40q: want 1 to 65535, as in 22,8000-8080", part)
			}
		}
		if len(rules) == MaxRules {
			return rules, fmt.Errorf("want %d rules at most; each of a list of ports counts as one", MaxRules)
		}
		rules = append(rules, r)
	}
	return rules, nil
}

// port is zero for what is none.
func port(text string) uint16 {
	n, err := strconv.ParseUint(strings.TrimSpace(text), 10, 16)
	if err != nil {
		return 0
	}
	return uint16(n)
}
