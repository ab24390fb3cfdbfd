package wgpeer

import (
	"net/netip"
	"strings"
	"testing"
)

func TestRoutesOfAPhone(t *testing.T) {
	for want, change := range map[string]func(*Remote){
		"10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 198.51.100.0/24": (*Remote).Summarise,
		"10.0.0.0/8 172.16.0.0/12 192.168.1.0/24 198.51.100.0/24": func(o *Remote) { o.Gateway = "192.168.7.1"; o.Summarise() },
		"10.8.0.1/32 192.168.1.0/24 198.51.100.0/24":              func(o *Remote) { o.DNS = netip.MustParseAddr("10.8.0.1") },
		"0.0.0.0/0 ::/0": func(o *Remote) { o.DNS = netip.MustParseAddr("10.8.0.1"); o.SendAll() },
	} {
		o := &Remote{
			Gateway: "vpn.example.org", Addresses: []netip.Addr{netip.MustParseAddr("10.8.0.2")},
			Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.1.0/24"), netip.MustParsePrefix("198.51.100.0/24")},
		}
		change(o)
		if got := strings.Join(o.allowedIPs(), " "); got != want {
			t.Errorf("AllowedIPs = %s, want %s", got, want)
		}
	}
}
