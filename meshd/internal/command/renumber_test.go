package command

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestRenumberingNamesEachRuleWithTheOldPrefix(t *testing.T) {
	old, next := netip.MustParsePrefix("192.168.2.0/24"), netip.MustParsePrefix("10.2.0.0/24")
	stale := []string{"deny from any to 192.168.2.5 tcp 22", "allow from 192.168.2.128/25 to any", "deny from any to 192.168.0.0/16"}
	other := []string{"deny from any to 0.0.0.0/0", "deny from any to 192.168.20.5", "allow from any to any # not 192.168.2.5"}
	if got := rulesFor(slices.Concat(other, stale), []netip.Prefix{old}); !slices.Equal(got, stale) {
		t.Errorf("got %q, want %q", got, stale)
	}
	added := []ctl.Grant{{Added: []netip.Prefix{next}, Prefixes: []netip.Prefix{next, old}}}
	for text, want := range map[string]int{strings.Join(stale, "\n"): 2, stale[1]: 0} {
		var out strings.Builder
		if warnOfRenumbering(&out, core.Policy{Text: text}, added); strings.Count(out.String(), "192.168.2.") != want {
			t.Errorf("for %q, the warning is %q; want %d rules", text, out.String(), want)
		}
	}
}
