package cidr

import (
	"net/netip"
	"strings"
)

// Join writes prefixes for a message, as in "10.0.0.0/24, 10.0.1.0/24". An empty list is "no prefix".
func Join(prefixes []netip.Prefix) string {
	if len(prefixes) == 0 {
		return "no prefix"
	}
	texts := make([]string, len(prefixes))
	for i, p := range prefixes {
		texts[i] = p.String()
	}
	return strings.Join(texts, ", ")
}
