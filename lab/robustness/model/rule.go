package model

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// scope says what a rule is applied to.
type scope int

const (
	inbound scope = iota
	outbound
	queries
)

// rule is a line of an ACL, with its groups expanded.
type rule struct {
	scope    scope
	allow    bool
	from, to []selector
	protocol string
	ports    [][2]int // the first and the last port of each range
}

// selector is a source or a destination. The zero value is "any".
type selector struct {
	org, site string
	prefix    netip.Prefix
	internet  bool
	holder    int // if not 0, the prefix is bound to the laptop that has joined as this number
}

// parseRules reads valid lines: "group NAME = WORD, ..." and "[outbound] ACTION from WORD to WORD [PROTOCOL [PORTS]]".
func parseRules(lines ...string) (rules []*rule) {
	groups := make(map[string][]selector)
	expand := func(word string) []selector {
		if name, ok := strings.CutPrefix(word, "group:"); ok {
			return slices.Clone(groups[name])
		}
		return []selector{parseSelector(word)}
	}
	for _, line := range lines {
		line, isOutbound := strings.CutPrefix(line, "outbound ")
		w := strings.Fields(line)
		if w[0] == "group" {
			for _, member := range w[3:] {
				groups[w[1]] = append(groups[w[1]], parseSelector(strings.TrimSuffix(member, ",")))
			}
			continue
		}
		w = append(w, "", "")
		r := &rule{allow: w[0] == "allow", from: expand(w[2]), to: expand(w[4]), protocol: w[5]}
		if isOutbound {
			r.scope = outbound
		} else if strings.HasPrefix(w[4], "dns") {
			r.scope = queries
		}
		for item := range strings.FieldsSeq(strings.ReplaceAll(w[6], ",", " ")) {
			ends := strings.Split(item, "-")
			first, _ := strconv.Atoi(ends[0])
			last, _ := strconv.Atoi(ends[len(ends)-1])
			r.ports = append(r.ports, [2]int{first, last})
		}
		rules = append(rules, r)
	}
	return rules
}

func parseSelector(word string) selector {
	switch kind, name, _ := strings.Cut(word, ":"); kind {
	case "any":
		return selector{}
	case "internet":
		return selector{internet: true}
	case "org":
		return selector{org: name}
	case "site", "dns":
		if org, site, ok := strings.Cut(name, "/"); ok {
			return selector{org: org, site: site}
		}
		return selector{site: name}
	}
	if addr, err := netip.ParseAddr(word); err == nil {
		return selector{prefix: netip.PrefixFrom(addr, addr.BitLen())}
	}
	return selector{prefix: netip.MustParsePrefix(word)}
}

// end is the source or the destination of a packet, as the rules see it.
type end struct {
	org, site string
	addrs     scenario.Addrs // a rule for any address of a member covers the member's overlay address
	internet  bool
	holder    int // which of the machines with its name it is, counted from 1
}

// packet is the first packet of a flow.
type packet struct {
	scope    scope
	from, to end
	protocol string
	port     int
}

func (s selector) names(e end) bool {
	return (s.org == "" || s.org == e.org) && (s.site == "" || s.site == e.site)
}

func (s selector) matches(e end) bool {
	if s.prefix.IsValid() {
		return slices.ContainsFunc(e.addrs[:], s.prefix.Contains) && (s.holder == 0 || s.holder == e.holder)
	}
	return s.names(e) && (!s.internet || e.internet)
}

// source returns the index of the first source that matches, or -1.
func (r *rule) source(p *packet) int {
	return slices.IndexFunc(r.from, func(s selector) bool { return s.matches(p.from) })
}

// destination returns the index of the first destination that matches, or -1. Only in an inbound denial does the name
// of an exit include the internet.
func (r *rule) destination(p *packet) int {
	return slices.IndexFunc(r.to, func(s selector) bool {
		named := s.org != "" || s.site != ""
		return s.matches(p.to) && (!p.to.internet || !named || r.scope == inbound && !r.allow)
	})
}

func (r *rule) hasProtocol(protocol string) bool { return r.protocol == "" || r.protocol == protocol }

func (r *rule) hasPort(port int) bool {
	return r.ports == nil || slices.ContainsFunc(r.ports, func(ends [2]int) bool { return ends[0] <= port && port <= ends[1] })
}

func (r *rule) matches(p *packet) bool {
	return r.scope == p.scope && r.hasProtocol(p.protocol) && r.hasPort(p.port) && r.source(p) >= 0 && r.destination(p) >= 0
}
