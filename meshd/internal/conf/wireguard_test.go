package conf

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

const (
	peerKey  = "hSDwCYkwp1R0i33ctD73Wg2/Og0mOBr066SpjqqbTmo="
	otherKey = "3p7bfXt9wbTTW2HC7OQ1Nz+DQ8hbeGdNrfx+FG+IK08="
)

func TestEverySettingOfAWireGuardPeerIsRead(t *testing.T) {
	c, err := Parse("/etc/meshd/meshd.yaml", []byte(`announce: [192.168.10.0/24]
wireguard:
  - name: phone-anna
    prefixes: [192.168.10.200/32]
  - name: r30
    publicKey: `+peerKey+`
    presharedKey: r30.psk
    endpoint: branch.example.org:51820
    port: 51821
    key: field.key
    mtu: 1400
    tunnel: {local: 10.90.0.1, peer: 10.90.0.2, local6: fd90::1, peer6: fd90::2}
    prefixes: [192.168.30.0/24]
    priority: 10
`))
	if err != nil {
		t.Fatal(err)
	}
	public, err := wireguard.ParsePublicKey(peerKey)
	if err != nil {
		t.Fatal(err)
	}
	want := []WireGuard{{
		Name: "phone-anna", Port: 51820, Tunnel: Tunnel{MTU: 1420}, Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.10.200/32")},
	}, {
		Name: "r30", Port: 51821, Key: "/etc/meshd/field.key", PublicKey: public, PresharedKey: "/etc/meshd/r30.psk",
		Endpoint: "branch.example.org:51820", Keepalive: 25 * time.Second,
		Tunnel: Tunnel{
			Local: netip.MustParseAddr("10.90.0.1"), Peer: netip.MustParseAddr("10.90.0.2"),
			Local6: netip.MustParseAddr("fd90::1"), Peer6: netip.MustParseAddr("fd90::2"), MTU: 1400,
		},
		Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.30.0/24")}, Priority: 10,
	}}
	if diff := cmp.Diff(want, c.WireGuard, equal, cmp.Comparer(func(a, b wireguard.Secret) bool { return a == b })); diff != "" {
		t.Errorf("peers (-want +got):\n%s", diff)
	}
}

func TestFaultsOfWireGuardPeers(t *testing.T) {
	entry := func(name, more string) string { return "- {name: " + name + ", prefixes: [10.1.0.0/16]" + more + "}\n" }
	for _, c := range []struct{ name, text, want string }{
		{"no prefixes", "wireguard:\n- name: a\n", `f:2: wireguard[0]: has no prefixes; want "prefixes:" with the peer's own address`},
		{"key cut off", "wireguard:\n" + entry("a", ", publicKey: "+peerKey[:40]), "f:2: wireguard[0].publicKey: "},
		{"name", "wireguard:\n" + entry("../a", ""), "f:2: wireguard[0].name: "},
		{"endpoint without port", "wireguard:\n" + entry("a", ", endpoint: 203.0.113.7"), "f:2: wireguard[0].endpoint: "},
		{"port of the mesh", "wireguard:\n" + entry("a", ", port: 17946"), "f:2: wireguard[0].port: port 17946 is used by the mesh; want another port"},
		{"twice", "wireguard:\n- {name: a, prefixes: [10.1.0.1/32], publicKey: " + peerKey + "}\n- {name: a, prefixes: [10.1.0.2/32], publicKey: " + peerKey + "}\n", "f:3: wireguard[1].name: a is already in line 2; want each name once\nf:3: wireguard[1].publicKey: "},
		{"one port, two keys", "wireguard:\n- {name: a, prefixes: [10.1.0.1/32], key: x}\n- {name: b, prefixes: [10.1.0.2/32]}\n", `f:3: wireguard[1]: shares port 51820 with wireguard[0], which has another "key:"`},
		{"overlap", "wireguard:\n" + entry("a", "") + entry("b", ""), "f:3: wireguard[1].prefixes: 10.1.0.0/16 overlaps 10.1.0.0/16 in line 2"},
		{"network that is announced", "announce: [10.0.0.0/8]\nwireguard:\n" + entry("a", ""), "f:3: wireguard[0].prefixes: 10.1.0.0/16 overlaps 10.0.0.0/8 of announce in line 1"},
		{"without an interface", "device: netstack\nwireguard:\n" + entry("a", ""), "f:2: wireguard: does not work with device: netstack"},
		{"half a tunnel", "wireguard:\n" + entry("a", ", tunnel: {local: 10.9.0.1}"), "f:2: wireguard[0].tunnel: has local without peer"},
		{"name of a router", "openvpn:\n- {name: a, mode: static, listen: ':51820', tunnel: {local: 10.0.0.1, peer: 10.0.0.2}, key: k, cipher: BF-CBC, prefixes: [10.2.0.0/16]}\nwireguard:\n" + entry("a", ""), "f:4: wireguard[0].name: a is the name of openvpn[0] too; want a name of its own\nf:4: wireguard[0]: port 51820 is also used by openvpn[0]"},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := Parse("f", []byte(c.text))
			if err == nil || !strings.HasPrefix(err.Error(), c.want) {
				t.Errorf("faults %v\nwant   %s", err, c.want)
			}
		})
	}
}

func TestWireGuardKeyFiles(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string, mode os.FileMode) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), mode); err != nil {
			t.Fatal(err)
		}
	}
	secret := wireguard.NewPrivateKey()
	write("good.key", secret.Reveal()+"\r\n", 0o600)
	write("open.key", secret.Reveal()+"\n", 0o644)
	write("cut.key", secret.Reveal()[:30], 0o600)
	entry := func(key, public string) string {
		return "wireguard:\n- {name: a, prefixes: [10.1.0.0/16], key: " + key + ", publicKey: " + public + "}\n"
	}
	c, err := loadText(t, dir, entry("good.key", otherKey))
	if err != nil || c.WireGuard[0].Keys.Private != secret {
		t.Errorf("key %v, %v", c, err)
	}
	for text, want := range map[string]string{
		entry("open.key", otherKey):                 "gives other users access to the key",
		entry("cut.key", otherKey):                  "not a WireGuard key",
		entry("none.key", otherKey):                 "no such file",
		entry("good.key", secret.Public().String()): "is that of this gateway",
	} {
		_, err := loadText(t, dir, text)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), secret.Reveal()[:30]) {
			t.Errorf("%s gave %v, want %q", text, err, want)
		}
	}
}
