package record

import (
	"net/netip"
	"slices"
	"testing"
)

func TestInvalidFieldsAboutAttachedPeersAreIgnored(t *testing.T) {
	w := newWorld(t)
	g := w.newGateway(t, 1)
	granted, hop := Attached{prefix("10.0.1.7/32"), true}, netip.MustParseAddr("10.0.1.1")
	for name, change := range map[string]func(*Record){
		"outside of the grants": func(r *Record) { r.Attached = []Attached{granted, {prefix("10.0.2.0/24"), true}} },
		"too many prefixes":     func(r *Record) { r.Attached = slices.Repeat([]Attached{granted}, MaxAttached+1) },
		"too many next hops":    func(r *Record) { r.NextHops = slices.Repeat([]netip.Addr{hop}, MaxNextHops+1) },
	} {
		if got, err := Verify(w.root, g.sign(t, 1, change), now); err != nil || got.Attached != nil || got.NextHops != nil {
			t.Errorf("%s: got %+v, %v", name, got, err)
		}
	}
	field := encodeAttached([]Attached{granted})
	for n := range field {
		if got := decodeAttached(field[:n], g.record.Chain.Certificate.Grants); got != nil {
			t.Errorf("%d bytes of the field give %v", n, got)
		}
	}
}

func TestPoolOutsideTheRangesOfTheOrganisationIsIgnored(t *testing.T) {
	w := newWorld(t)
	raw := w.newGateway(t, 1).sign(t, 1, func(r *Record) { r.Pools = []netip.Prefix{prefix("10.200.0.0/16"), prefix("192.168.0.0/16")} })
	if got, err := Verify(w.root, raw, now); err != nil || !slices.Equal(got.Pools, []netip.Prefix{prefix("10.200.0.0/16")}) {
		t.Errorf("got %+v, %v", got, err)
	}
}
