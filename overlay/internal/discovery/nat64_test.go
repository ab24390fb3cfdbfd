package discovery

import (
	"context"
	"net/netip"
	"slices"
	"testing"
)

func TestNAT64TranslatesPublicIPv4Addresses(t *testing.T) {
	parse := func(texts ...string) (out []netip.AddrPort) {
		for _, text := range texts {
			out = append(out, netip.MustParseAddrPort(text))
		}
		return out
	}
	named := parse("203.0.113.9:17946", "10.0.0.9:17946", "100.64.0.9:17946", "[2001:db8::9]:17946")
	for _, c := range []struct {
		name  string
		found []string
		want  []netip.AddrPort // besides those named
	}{
		{"well-known prefix", []string{"192.0.0.170", "64:ff9b::c000:aa"}, parse("[64:ff9b::cb00:7109]:17946")},
		{"prefix of the provider", []string{"::ffff:192.0.0.171", "2001:db8:64::c000:ab"}, parse("[2001:db8:64::cb00:7109]:17946")},
		{"none", []string{"192.0.0.170", "192.0.0.171"}, nil},
		{"a resolver that answers every name with its own address", []string{"2001:db8::1"}, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			var n nat64
			n.discover(t.Context(), func(context.Context, string) (out []netip.Addr, _ error) {
				for _, a := range c.found {
					out = append(out, netip.MustParseAddr(a))
				}
				return out, nil
			})
			if got, want := n.with(named), slices.Concat(named, c.want); !slices.Equal(got, want) {
				t.Errorf("addresses %v, want %v", got, want)
			}
		})
	}
}
