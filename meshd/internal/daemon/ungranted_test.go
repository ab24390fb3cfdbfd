package daemon

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestUngrantedPrefixesAreLeftOutAndOnlyNewOnesRefuseAReload(t *testing.T) {
	c, err := conf.Parse("meshd.yaml", []byte(`
announce: [10.9.0.0/24]
wireguard:
  - {name: anna, prefixes: [10.1.0.1/32, 10.8.0.1/32]}
  - {name: ben, prefixes: [10.8.0.2/32]}
`))
	if err != nil {
		t.Fatal(err)
	}
	granted := []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")}
	p := newPlan(c, granted, granted, nil, "")
	d := p.desired()
	if len(d.BaseRoutes(granted)) > 0 || len(d.WireGuard) != 1 || fmt.Sprint(d.WireGuard[0].Prefixes) != "[10.1.0.1/32]" ||
		len(c.WireGuard[0].Prefixes) != 2 {
		t.Errorf("desired %+v of %+v, want only anna's granted address", d, c.WireGuard)
	}
	if got := p.warnings(core.SelfStatus{Gateway: "gw"}); len(got) != 3 ||
		!strings.HasSuffix(got[2].String(), "meshd grants add gw 10.8.0.2/32") {
		t.Errorf("warnings %q", got)
	}
	fewer := *c
	fewer.WireGuard = c.WireGuard[:1]
	less := newPlan(&fewer, granted, granted, nil, "")
	if err := less.addsUngranted(p); err != nil {
		t.Errorf("reload that removes a peer: %v", err)
	}
	if err := p.addsUngranted(less); err == nil || !strings.HasPrefix(err.Error(), "wireguard ben: prefix 10.8.0.2/32 is not granted") {
		t.Errorf("reload that adds an ungranted prefix: %v", err)
	}
}

func TestSubnetOfPhonesIsNoLAN(t *testing.T) {
	c := &conf.Config{WireGuard: []conf.WireGuard{{Name: "phone", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.66.10.7/32")}}}}
	if p := (&plan{conf: c}); !p.isForPeers(netip.MustParsePrefix("10.66.10.0/24")) || p.isForPeers(netip.MustParsePrefix("10.66.11.0/24")) {
		t.Error("want only the subnet with the phone exempt from the check for a route")
	}
}

func TestLaterGrantIsANoteAndStrictDoesNotAnnounceIt(t *testing.T) {
	granted := []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16"), netip.MustParsePrefix("10.99.0.0/24")}
	for _, tt := range []struct {
		conf             conf.Config
		announced, notes int
	}{
		{conf.Config{}, 2, 1},
		{conf.Config{Config: core.Config{Strict: true}}, 1, 1},
		{conf.Config{Config: core.Config{Strict: true, Routes: []core.Route{{Prefix: granted[0]}, {Prefix: granted[1]}}}}, 2, 0},
	} {
		p := newPlan(&tt.conf, granted, granted[:1], nil, "")
		if routes, notes := p.desired().BaseRoutes(granted), p.laterGrants(); len(routes) != tt.announced || len(notes) != tt.notes {
			t.Errorf("strict %t, announce %v: routes %v, notes %v", tt.conf.Strict, tt.conf.Routes, routes, notes)
		}
	}
}
