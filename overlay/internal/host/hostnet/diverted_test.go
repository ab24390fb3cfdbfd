package hostnet

import (
	"net/netip"
	"testing"
)

func TestOtherHostInSubnet(t *testing.T) {
	for own, want := range map[string]string{
		"10.0.0.1/24": "10.0.0.2", "10.0.0.9/24": "10.0.0.1", "10.0.0.0/31": "10.0.0.1", "10.0.0.1/31": "10.0.0.0",
		"2001:db8::1/127": "2001:db8::", "10.0.0.1/32": "invalid IP",
	} {
		if got, ok := otherHostInSubnet(netip.MustParsePrefix(own)); got.String() != want || ok != got.IsValid() {
			t.Errorf("%s: got %v, %v, want %s", own, got, ok, want)
		}
	}
}
