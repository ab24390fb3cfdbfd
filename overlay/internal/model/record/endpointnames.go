package record

import (
	"bytes"
	"strings"
)

// MaxEndpointNames limits Record.EndpointNames.
const MaxEndpointNames = 4

// maxEndpointName is the length of the longest host name (RFC 1035, section 2.3.4) with a colon and a port.
const maxEndpointName = 253 + len(":65535")

func encodeEndpointNames(names []string) []byte { return []byte(strings.Join(names, " ")) }

// decodeEndpointNames returns nothing for a malformed field, like decodeAttached.
func decodeEndpointNames(b []byte) (names []string) {
	for name := range bytes.SplitSeq(b, []byte(" ")) {
		unprintable := bytes.ContainsFunc(name, func(r rune) bool { return r < ' ' || r > '~' })
		if len(name) == 0 || len(name) > maxEndpointName || unprintable || len(names) == MaxEndpointNames {
			return nil
		}
		names = append(names, string(name))
	}
	return names
}
