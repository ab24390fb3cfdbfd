//go:build integration && linux

package fw

import (
	"net"
	"net/netip"
	"strings"
	"testing"
)

func TestDiversionHasItsRulesUntilItIsClosed(t *testing.T) {
	if !isolated(t) {
		return
	}
	sh(t, "ip link add pm0 type veth peer name pmimp0")
	main, err := net.InterfaceByName("pm0")
	if err != nil {
		t.Fatal(err)
	}
	beside, err := net.InterfaceByName("pmimp0")
	if err != nil {
		t.Fatal(err)
	}
	d, err := NewDiversion(main, beside)
	if err != nil {
		t.Fatal(err)
	}
	for _, prefix := range []string{"10.1.0.0/16", "10.2.0.0/16"} {
		if err := d.Set([]netip.Prefix{netip.MustParsePrefix(prefix)}); err != nil {
			t.Fatal(err)
		}
	}
	rules := sh(t, "nft flush ruleset; nft list ruleset")
	for _, want := range []string{`hook egress device "pm0"`, `hook ingress device "pmimp0"`, `10.2.0.0/16 fwd to "pmimp0"`, `fwd to "pm0"`} {
		if !strings.Contains(rules, want) || strings.Contains(rules, "10.1.0.0") {
			t.Errorf("want %s, and the last prefix only:\n%s", want, rules)
		}
	}
	if err := d.Close(); err != nil || sh(t, "nft list tables") != "" {
		t.Errorf("Close = %v, and left %s", err, sh(t, "nft list tables"))
	}
}
