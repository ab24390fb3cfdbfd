package conf

import (
	"strings"
	"testing"
	"time"
)

func TestAddPeerKeepsTheOtherLines(t *testing.T) {
	for text, kept := range map[string]string{
		"": "schemas/meshd.json\n", "{}": "", "# empty": "# empty", "wireguard: []": "",
		"port:   1234 # ours":                                                        "port:   1234 # ours\n",
		"wireguard: [{name: ben, prefixes: [10.66.0.3/32]}]":                         "name: ben",
		"wireguard:\n# Ben\n- name: ben\n  prefixes: [10.66.0.3/32]\n\nport: 1234\n": "# Ben\n- name: ben\n  prefixes: [10.66.0.3/32]\n\nport",
		"wireguard: # phones\n    - {name: ben, prefixes: [10.66.0.3/32]}":           "    - {name: ben",
	} {
		got, err := AddPeer([]byte(text), "{name: anna, prefixes: [10.66.0.2/32], until: 2030-06-30}")
		if err != nil {
			t.Fatal(err)
		}
		c, err := Parse("meshd.yaml", got)
		if err != nil || !strings.Contains(string(got), kept) || c.WireGuard[0].Until.Format(time.DateTime) != "2030-07-01 00:00:00" {
			t.Errorf("%q became %q: %v", text, got, err)
		}
	}
}

func TestAnEntryIsAddedToAFileInUTF16(t *testing.T) {
	got, err := AddPeer([]byte(savedForms["UTF-16"]("# Büro")), "{name: anna}")
	if want := "# Büro\nwireguard:\n  - {name: anna}\n"; err != nil || string(got) != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}
