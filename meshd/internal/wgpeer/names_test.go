package wgpeer

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
)

// layouts are sections of peers as generators and people write them.
var layouts = map[string]string{
	"linuxserver":  "[Peer]\n# NAME\nSETTINGS\n\n",
	"PiVPN":        "### begin NAME ###\n[Peer]\nSETTINGS\n### end NAME ###\n",
	"Nyr":          "# BEGIN_PEER NAME\n[Peer]\nSETTINGS\n# END_PEER NAME\n",
	"angristan":    "\n### Client NAME\n[Peer]\nSETTINGS\n",
	"wg-easy":      "\n\n# Client: NAME (3f2b8c1e-7d4a-4e9b-a1c5-0d6e8f7a9b2c)\n[Peer]\nSETTINGS\n",
	"wireguard-ui": "\n# ID:           cn1q2\n# Name:         NAME\n# Email:        x@example.org\n# Created at:   2026-01-02 03:04:05\n\n# Notes:\n# old phone\n[Peer]\nSETTINGS\n",
	"with dates":   "\n# NAME / x@example.org / Updated: 2026-01-02\n[Peer]\nSETTINGS\n",
	"exporter":     "[Peer]\n# friendly_name = NAME\nSETTINGS\n",
	"underscore":   "[Peer]\n#_Name = NAME\nSETTINGS\n",
	"JSON":         "[Peer]\n# friendly_json={\"name\": \"NAME\"}\nSETTINGS\n",
	"above":        "# NAME\n[Peer]\nSETTINGS\n",
	"heading":      "\n# Phones\n[Peer]\n# NAME\nSETTINGS\n",
	"same line":    "[Peer] # NAME\nSETTINGS\n",
	"last line":    "\n[Peer]\nSETTINGS\n# NAME\n\n",
	"line's end":   "[Peer]\nSETTINGS # NAME\n",
}

// unnamed are sections after which a peer without a comment must stay without a name.
var unnamed = []string{
	"",
	"\n# Name: gone\n#[Peer]\n#PublicKey = x\n#AllowedIPs = 10.13.0.99/32\n\n",
	"### begin gone ###\n#[disabled] [Peer]\n#[disabled] PublicKey = x\n### end gone ###\n",
}

func importPeers(t *testing.T, address string, sections ...string) (*conf.Config, *Imported) {
	t.Helper()
	text := "# Server\n[Interface]\nAddress = " + address + "\nPrivateKey = " + keyA + "\n"
	for i, section := range sections {
		text += strings.ReplaceAll(section, "SETTINGS", fmt.Sprintf("PublicKey = %02d%s\nAllowedIPs = 10.13.0.%d/32", i, keyB[2:], i+2))
	}
	im, err := Import(text, Options{File: "wg0.conf"})
	if err != nil {
		t.Fatalf("%v in\n%s", err, text)
	}
	c, err := conf.Parse("f", im.Config)
	if err != nil {
		t.Fatalf("%v in\n%s", err, im.Config)
	}
	return c, im
}

func TestEachPeerKeepsItsOwnName(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for generator, layout := range layouts {
		var sections, want []string
		for i := range 12 {
			name := fmt.Sprint([]string{"anna", "peer_ben", "carl.phone"}[i%3], i)
			section := strings.ReplaceAll(layout, "NAME", name)
			if i > 0 && random.IntN(3) == 0 {
				name, section = fmt.Sprint("wg0-peer", i+1), unnamed[random.IntN(len(unnamed))]+"[Peer]\nSETTINGS\n"
			}
			sections, want = append(sections, section), append(want, name)
		}
		c, _ := importPeers(t, "10.13.0.1/24", sections...)
		for i, p := range c.WireGuard {
			if p.Name != want[i] {
				t.Errorf("%s: %s is imported as %s", generator, want[i], p.Name)
			}
		}
	}
}

func TestEqualNamesAreNumbered(t *testing.T) {
	c, _ := importPeers(t, "10.13.0.1/24", "# anna\n[Peer]\nSETTINGS\n", "# Anna\n[Peer]\nSETTINGS\n", "# null\n[Peer]\nSETTINGS\n")
	if got := c.WireGuard[1].Name + " " + c.WireGuard[2].Name; got != "Anna-2 null" {
		t.Errorf("got %q", got)
	}
}

func TestNoPeerIsNamedLikeTheListCommand(t *testing.T) {
	c, im := importPeers(t, "10.13.0.1/24", "# list\n[Peer]\nSETTINGS\n")
	if got := c.WireGuard[0].Name; got != "list-1" || !strings.Contains(im.Notes.Error(), "imported as list-1") {
		t.Errorf("got %q and notes %q", got, im.Notes)
	}
}

func TestChangedNameGetsANote(t *testing.T) {
	var sections []string
	for _, name := range []string{"Jürgen", "Анна", "Ben's phone", "ben", "Ben", "-----"} {
		sections = append(sections, "\n# "+name+"\n[Peer]\nSETTINGS\n")
	}
	_, im := importPeers(t, "10.13.0.1/24", sections...)
	want := `the peer "Jürgen" is imported as Jrgen
the peer "Анна" is imported as wg0-peer2
the peer "Ben" is imported as Ben-5
a full tunnel needs an exit`
	if got := im.Notes.Error(); got != want {
		t.Errorf("notes:\n%s\nwant:\n%s", got, want)
	}
}

func TestOwnAddressStaysOrGetsANote(t *testing.T) {
	for _, tt := range []struct{ address, allowed, tunnel, prefixes string }{
		{"10.13.0.1/24", "10.13.0.2/32", "[10.13.0.1] [10.13.0.2]", "[10.13.0.2/32]"},
		{"10.13.0.1", "10.13.0.2/32", "[10.13.0.1] [10.13.0.2]", "[10.13.0.2/32]"},
		{"10.13.0.1", "10.13.0.2/32, 192.168.30.0/24", "[10.13.0.1] [10.13.0.2]", "[10.13.0.2/32 192.168.30.0/24]"},
		{"10.13.0.0/31", "192.168.30.0/24, 10.13.0.0/31", "[10.13.0.0] [10.13.0.1]", "[192.168.30.0/24]"},
		{"10.13.0.2/30", "192.168.30.0/24, 10.13.0.0/30", "[10.13.0.2] [10.13.0.1]", "[192.168.30.0/24]"},
		{"10.13.0.3/24", "10.13.0.0/24, 192.168.30.0/24", "[] []", "[10.13.0.0/24 192.168.30.0/24]"},
	} {
		c, im := importPeers(t, tt.address, "[Peer]\nPublicKey = "+keyB+"\nAllowedIPs = "+tt.allowed+"\n")
		p := c.WireGuard[0]
		if got := fmt.Sprint(p.Tunnel.LocalAddrs(), p.Tunnel.PeerAddrs(), p.Prefixes); got != tt.tunnel+" "+tt.prefixes {
			t.Errorf("%+v: got %s", tt, got)
		}
		if noted := strings.Contains(im.Notes.Error(), "Address"); noted != (tt.tunnel == "[] []") {
			t.Errorf("%+v: notes %q", tt, im.Notes)
		}
	}
}

func TestImportSaysThatInternetAccessEnds(t *testing.T) {
	for _, hook := range []string{"", "PreUp =\n", "PostUp = iptables -t nat -A POSTROUTING -o eth0 -j MASQUERADE\n"} {
		_, im := importPeers(t, "10.13.0.1/24", hook+"[Peer]\nSETTINGS\n")
		if len(im.Notes) != 1 || !strings.Contains(im.Notes[0].Fix, "not the internet") {
			t.Errorf("%q: notes %q", hook, im.Notes)
		}
	}
}
