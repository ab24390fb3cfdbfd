package command

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// parsePrefixes reads the arguments of --prefix, and reports all invalid ones as a usage
// error.
func parsePrefixes(words []string) ([]netip.Prefix, error) {
	var errs usageErrors
	prefixes := readPrefixes(&errs, "--prefix ", words)
	return prefixes, errs.usage()
}

// readPrefixes reads prefixes, and adds the invalid ones to errs. label precedes each prefix in the messages.
func readPrefixes(errs *usageErrors, label string, words []string) []netip.Prefix {
	var out []netip.Prefix
	for _, word := range words {
		prefix, err := netip.ParsePrefix(strings.TrimSpace(word))
		switch {
		case err != nil:
			errs.add("%s%q: want a prefix, such as 192.168.10.0/24", label, word)
			continue
		case prefix.Addr().Is4In6():
			errs.add("%s%v: want the IPv4 prefix, not its IPv6 form", label, prefix)
			continue
		case prefix != prefix.Masked():
			errs.add("%s%v has host bits; want %v", label, prefix, prefix.Masked())
			continue
		}
		for _, other := range out {
			if other.Overlaps(prefix) {
				errs.add("%s%v overlaps %s%v; want prefixes that do not overlap", label, prefix, label, other)
			}
		}
		out = append(out, prefix)
	}
	return out
}

// usageErrors collects mistakes on a command line.
type usageErrors []string

func (f *usageErrors) add(format string, args ...any) { *f = append(*f, fmt.Sprintf(format, args...)) }

// usage returns nil, or an error with a line for each mistake.
func (f usageErrors) usage() error {
	if len(f) == 0 {
		return nil
	}
	return cli.Usage(fmt.Errorf("%s", strings.Join(f, "\n")))
}

// require marks flags of cmd as required. An unknown name is a programming error.
func require(cmd *cobra.Command, flags ...string) {
	for _, name := range flags {
		if err := cmd.MarkFlagRequired(name); err != nil {
			panic(err)
		}
	}
}
