package cidr

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func list(text string) (out []netip.Prefix) {
	for s := range strings.FieldsSeq(text) {
		out = append(out, netip.MustParsePrefix(s))
	}
	return out
}

func TestSetOperations(t *testing.T) {
	in := list("10.2.0.0/16 fd00::/8 10.1.2.0/24 10.1.0.0/16 10.2.0.0/16")
	for name, c := range map[string]struct {
		got  []netip.Prefix
		want string
	}{
		"Sorted":    {Sorted(in), "10.1.0.0/16 10.1.2.0/24 10.2.0.0/16 fd00::/8"},
		"Normalize": {Normalize(in), "10.1.0.0/16 10.2.0.0/16 fd00::/8"},
		"Without":   {Without(in, list("10.1.2.0/23 10.2.0.0/16 ::/0")), "10.1.0.0/16"},
		"Within":    {Within(list("10.1.0.0/16")[0], Sorted(in), netip.Prefix.Addr), "10.1.0.0/16 10.1.2.0/24"},
	} {
		if !slices.Equal(c.got, list(c.want)) {
			t.Errorf("%s: got %v, want %s", name, c.got, c.want)
		}
	}
}

func TestSubtractLeavesTheOtherAddresses(t *testing.T) {
	p := netip.MustParsePrefix
	got := Subtract(p("10.0.0.0/22"), []netip.Prefix{p("10.0.1.0/24"), p("::/0")})
	if len(got) != 2 || got[0] != p("10.0.0.0/24") || got[1] != p("10.0.2.0/23") || Subtract(p("10.0.0.0/24"), []netip.Prefix{p("10.0.0.0/8")}) != nil {
		t.Errorf("got %v", got)
	}
}
