package conf

import (
	"fmt"
	"strings"
	"testing"
)

func TestMap(t *testing.T) {
	const one = "map:\n  192.168.1.0/24: 10.200.7.0/24\n"
	for text, want := range map[string]string{
		"map: {192.168.1.0/24: 10.200.7.0/24}":  "[{192.168.1.0/24 10.200.7.0/24}]",
		one + "  fd00:1::/64: fd00:7::/64":      "{fd00:1::/64 fd00:7::/64}]",
		one + "  192.168.2.0/24: 10.200.7.0/24": "meshd.yaml:3: map.192.168.2.0/24: map 192.168.2.0/24 to 10.200.7.0/24: 10.200.7.0/24 overlaps",
		one + "  192.168.2.0/24: 10.200.8.0/25": "differ in length",
		one + "  192.168.2.1/24: 10.200.8.0/24": "has host bits",
		one + "  127.0.0.0/24: 10.200.8.0/24":   "is not routable",
		one + "device: netstack":                "needs meshd's nftables table",
		one + "announce: [192.168.1.0/24]":      "10.200.7.0/24, its prefix in the mesh",
		"map: [192.168.1.0/24]":                 "map: a list",

		one + "wireguard: [{name: phone, prefixes: [10.200.7.9/32]}]": "overlaps the prefixes of phone",
	} {
		c, err := Parse("meshd.yaml", []byte(text))
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(c.Map)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}
