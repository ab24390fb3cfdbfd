package discovery

import (
	"context"
	"errors"
	"net"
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
		{"prefix that contains a well-known address", []string{"2001:db8:c000:aa::c000:aa", "2001:db8:c000:aa::c000:ab"}, parse("[2001:db8:c000:aa::cb00:7109]:17946")},
		{
			"more prefixes than are used", []string{"2001:db8:5::c000:aa", "2001:db8:4::c000:aa", "2001:db8:3::c000:aa", "2001:db8:2::c000:aa", "2001:db8:1::c000:aa"},
			parse("[2001:db8:5::cb00:7109]:17946", "[2001:db8:4::cb00:7109]:17946", "[2001:db8:3::cb00:7109]:17946", "[2001:db8:2::cb00:7109]:17946"),
		},
		{"none", []string{"192.0.0.170", "192.0.0.171"}, nil},
		{"a resolver that answers every name with its own address", []string{"2001:db8::1"}, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			var n nat64
			n.discover(t.Context(), answering(nil, c.found...))
			if got, want := n.withTranslations(named), slices.Concat(named, c.want); !slices.Equal(got, want) {
				t.Errorf("addresses %v, want %v", got, want)
			}
		})
	}
}

// RFC 7050, section 3: the well-known address is looked for in every place that RFC 6052,
// section 2.2, has for it, and all prefixes that are found are used.
func TestTranslatorsOfEveryPrefixLength(t *testing.T) {
	named := []netip.AddrPort{netip.MustParseAddrPort("203.0.113.9:17946")}
	for name, c := range map[string]struct{ found, want []string }{
		"/32":          {[]string{"2001:db8:c000:aa::"}, []string{"2001:db8:cb00:7109::"}},
		"/40":          {[]string{"2001:db8:1c0:0:aa::"}, []string{"2001:db8:1cb:71:9::"}},
		"/56":          {[]string{"2001:db8:122:3c0:0:ab::"}, []string{"2001:db8:122:3cb:0:7109::"}},
		"/48":          {[]string{"2001:db8:64:c000:0:aa00::"}, []string{"2001:db8:64:cb00:71:900::"}},
		"/64":          {[]string{"2001:db8:64:1:c0:0:aa00:0"}, []string{"2001:db8:64:1:cb:71:900:0"}},
		"two prefixes": {[]string{"2001:db8:a::c000:aa", "2001:db8:b::c000:aa"}, []string{"2001:db8:a::cb00:7109", "2001:db8:b::cb00:7109"}},
	} {
		var n nat64
		n.discover(t.Context(), answering(nil, c.found...))
		for _, a := range c.want {
			if got := n.withTranslations(named); !slices.Contains(got, netip.AddrPortFrom(netip.MustParseAddr(a), 17946)) {
				t.Errorf("%s: addresses %v, want %s among them", name, got, a)
			}
		}
	}
}

func TestNAT64PrefixOutlastsATimeoutButNotANegativeAnswer(t *testing.T) {
	var n nat64
	n.discover(t.Context(), answering(nil, "64:ff9b::c000:aa"))
	if n.discover(t.Context(), answering(errors.New("timeout"))); len(n.prefixes()) != 1 {
		t.Errorf("after a timeout: %v", n.prefixes())
	}
	if n.discover(t.Context(), answering(&net.DNSError{IsNotFound: true})); len(n.prefixes()) != 0 {
		t.Errorf("after NXDOMAIN: %v", n.prefixes())
	}
}

func answering(err error, records ...string) func(context.Context, string) ([]netip.Addr, error) {
	return func(context.Context, string) (out []netip.Addr, _ error) {
		for _, a := range records {
			out = append(out, netip.MustParseAddr(a))
		}
		return out, err
	}
}
