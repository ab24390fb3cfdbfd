package conf

import (
	"fmt"
	"strings"
	"testing"
)

func TestSNATAndExits(t *testing.T) {
	for text, want := range map[string]string{
		"snat: true":                               "[0.0.0.0/0 ::/0] false",
		"snat: false\nofferExit: true":             "[] true",
		"snat: [10.1.0.0/16, 'fd01::/64']":         "[10.1.0.0/16 fd01::/64]",
		"exitNode: kyoto-u/main\ndevice: netstack": "false kyoto-u/main",

		"snat: yes":                    "meshd.yaml:1: snat: ",
		"snat: [10.1.0.1/16]":          "meshd.yaml:1: snat[0]: ",
		"snat: true\ndevice: netstack": "meshd.yaml:1: snat: needs meshd's nftables table",
		"snat: [10.1.0.0/24]\nmap: {10.1.0.0/24: 10.2.0.0/24}": "10.1.0.0/24 is mapped",

		"offerExit: true\ndevice: netstack": "meshd.yaml:1: offerExit: needs meshd's nftables table",
		"exitNode: Zurich":                  "meshd.yaml:1: exitNode: ",
		"exitNode: zurich\nofferExit: true": "does not work with offerExit",

		"exitNode: [a, b, o/c]\nexitNetworks: [10.1.0.0/24]": "a [b o/c] [10.1.0.0/24]",

		"exitNode: [a, a]":              "meshd.yaml:1: exitNode[1]: ",
		"exitNode: []":                  "meshd.yaml:1: exitNode: an empty list",
		"exitNode: a\nexitNetworks: []": "meshd.yaml:2: exitNetworks: an empty list",
		"exitNetworks: [10.1.0.0/24]":   "has no effect without exitNode",
	} {
		c, err := Parse("meshd.yaml", []byte(text))
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintln(c.SNAT, c.OfferExit, c.ExitNode, c.ExitFallbacks, c.ExitNetworks)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}
