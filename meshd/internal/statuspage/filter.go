package statuspage

import (
	"net/netip"
	"slices"
	"strings"
)

// filter is the search text that the viewer typed. Each word is a part of a name, or an IP address.
type filter struct {
	words []string     // in lower case
	addrs []netip.Addr // the words that are IP addresses
}

// maxFilterWords bounds the CPU time of a request.
const maxFilterWords = 32

func newFilter(text string) (f filter) {
	for word := range strings.FieldsSeq(text) {
		if len(f.words) == maxFilterWords {
			break
		}
		f.words = append(f.words, strings.ToLower(word)) // names are in lower case
		if addr, err := netip.ParseAddr(word); err == nil {
			f.addrs = append(f.addrs, addr)
		}
	}
	return f
}

// matches reports whether prefix contains one of the filter's addresses, or a name contains one of its words.
// An empty filter matches everything.
func (f filter) matches(prefix netip.Prefix, names ...string) bool {
	if len(f.words) == 0 || slices.ContainsFunc(f.addrs, prefix.Contains) {
		return true
	}
	for _, word := range f.words {
		if slices.ContainsFunc(names, func(name string) bool { return strings.Contains(name, word) }) {
			return true
		}
	}
	return false
}
