package wgfast

import (
	"net/netip"
	"testing"
)

func TestSharedPrefixIsNobodyElsesSource(t *testing.T) {
	owner, standby, thief := new(Peer), new(Peer), new(Peer)
	d := &Device{peers: map[Key]*Peer{{1}: owner, {2}: standby, {3}: thief}}
	lan := netip.MustParsePrefix("10.1.0.0/16")
	d.Allow(Key{1}, lan)
	d.Allow(Key{1}, netip.MustParsePrefix("10.1.7.0/24"))
	d.Share(map[netip.Prefix][]Key{lan: {{2}}, netip.MustParsePrefix("10.2.0.0/16"): {{2}}})
	for _, c := range []struct {
		name, from string
		peer       *Peer
		want       bool
	}{
		{"owner", "10.1.0.1", owner, true},
		{"standby", "10.1.0.1", standby, true},
		{"another peer", "10.1.0.1", thief, false},
		{"a part that the owner has alone", "10.1.7.1", standby, false},
		{"a prefix without a route", "10.2.0.1", standby, false},
	} {
		if got := d.allowedIPs.allows(netip.MustParseAddr(c.from), c.peer); got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
	if d.Share(nil); d.allowedIPs.allows(lan.Addr(), standby) {
		t.Error("it may still when it stands by no more")
	}
}
