package conf

import (
	"fmt"
	"strings"
	"testing"
)

func TestDNS(t *testing.T) {
	for text, want := range map[string]string{
		"dns: {}":            "{true [] false []  [] [] [] false}",
		"dns: {listen: off}": "{false [] false []  [] [] [] true}",
		"dns: {listen: [10.0.0.1, '[::1]:5353'], server: 10.0.0.53, hostsFile: /h}":        "{false [10.0.0.1:53 [::1]:5353] false [] /h [10.0.0.53:53] [] [] true}",
		"dns: {resolved: true, hosts: {NAS: [10.0.0.5, 'fd00::5']}}":                       "{true [] true [{nas 10.0.0.5} {nas fd00::5}]  [] [] [] false}",
		"dns: {server: [10.0.0.53, 10.0.0.54], domains: corp.example, upstream: 10.0.0.1}": "[10.0.0.53:53 10.0.0.54:53] [corp.example] [10.0.0.1:53] false}",

		"dns:\n hosts:\n  my_nas: 10.0.0.5":                                              "meshd.yaml:3: dns.hosts.my_nas: name",
		"dns:\n hosts:\n  nas: 127.0.0.1":                                                "the routable address of one host",
		"dns:\n hosts:\n  nas: 10.0.0.5\n  nas: 10.0.0.6":                                "is already in line 3",
		"dns: {hosts: [nas]}":                                                            "dns.hosts: a list",
		"dns: {listen: 0.0.0.0}":                                                         "auto, off, or a list",
		"dns: {listen: off, resolved: true}":                                             "needs a listener",
		"dns: {listen: 10.0.0.1, server: '10.0.0.1:53'}":                                 "is an address that meshd listens on",
		"dns: {listen: 10.0.0.1, upstream: 10.0.0.1}":                                    "dns.upstream: is an address that meshd listens on",
		"dns: {domains: ['*.corp.example']}":                                             "want a domain in lower case",
		"accept: [{domain: Corp.Example}]":                                               "want a domain in lower case",
		"accept: [{domain: corp.example, prefix: 10.0.0.0/8}]":                           "prefix: unknown key",
		"accept: [{domain: corp.example, from: uni}, 10.0.0.0/8]\ndns: {}":               "{true",
		"dns: {server: ns.example.org}":                                                  "dns.server",
		"dns:\n hosts:\n  a: 10.0.0.1\n  b: [" + strings.Repeat("10.0.0.2,", 1024) + "]": "1025 addresses",
	} {
		c, err := Parse("meshd.yaml", []byte(text))
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(c.DNS)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%.80q: got %s, want %s", text, got, want)
		}
	}
}
