package model

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/lab/robustness/scenario"
)

// allows evaluates the ACL that a meshd has: the first matching rule decides. Without a matching rule the flow is
// allowed, except that a strict site denies other organisations.
func (m *Model) allows(daemon string, f scenario.Flow) bool {
	for _, rule := range m.enforced[daemon] {
		w := append(strings.Fields(rule), "", "")                                              // ACTION from SOURCE to DESTINATION [PROTOCOL [PORTS]]
		if w[0] == "allow" && strings.HasPrefix(w[4], "site:") && f.To.Is(scenario.Internet) { // only a denial includes an exit's internet
			continue
		}
		if names(w[2], f.From, f) && names(w[4], f.To, f) && (w[5] == "" || w[5] == f.Protocol) && hasPort(w[6], f.Port) {
			return w[0] == "allow"
		}
	}
	return !f.To.Site.Has(scenario.Strict) || f.From.Site.Org() == f.To.Site.Org()
}

// names reports whether the source or destination of a rule matches one end of a flow.
func names(word string, e scenario.Endpoint, f scenario.Flow) bool {
	if word == "any" || word == "org:"+e.Site.Org() || word == "site:"+e.SiteName {
		return true
	}
	prefix, err := netip.ParsePrefix(word)
	if addr, addrErr := netip.ParseAddr(word); addrErr == nil {
		prefix, err = addr.Prefix(addr.BitLen())
	}
	// A rule for any address of a member covers the member's overlay address.
	return err == nil && (prefix.Contains(e.Mesh[f.Family]) || f.Overlay() && slices.ContainsFunc(e.Mesh[:], prefix.Contains))
}

func hasPort(list string, port uint16) bool {
	return list == "" || slices.ContainsFunc(strings.Split(list, ","), func(item string) bool {
		ends := strings.Split(item, "-")
		first, _ := strconv.Atoi(ends[0])
		last, _ := strconv.Atoi(ends[len(ends)-1])
		return first <= int(port) && int(port) <= last
	})
}
