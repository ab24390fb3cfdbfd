package conf

import (
	"fmt"
	"strings"
	"testing"
)

func TestRouting(t *testing.T) {
	for text, want := range map[string]string{
		"announce: []\nrouting: {redistribute: true, learn: true, priority: 9, distance: 125}": "{true true 9 125}",

		"routing: {distance: 128}":                        "meshd.yaml:1: routing.distance: ",
		"routing: {learn: true}":                          "meshd.yaml:1: routing.learn: has no effect",
		"routing: {priority: 9}":                          "is that of learned routes",
		"routing: {redistribute: true}\ndevice: netstack": "uses the kernel's routing table",
	} {
		c, err := Parse("meshd.yaml", []byte(text))
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(c.Routing)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}
