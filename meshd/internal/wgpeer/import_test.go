package wgpeer

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
)

const (
	keyA = "dwdtCnMYpX08FsFyUbJmRd9ML4frwJkqsXf7pR25LCo="
	keyB = "hSDwCYkwp1R0i33ctD73Wg2/Og0mOBr066SpjqqbTmo="
	keyC = "3p7bfXt9wbTTW2HC7OQ1Nz+DQ8hbeGdNrfx+FG+IK08="
)

// office is a file as scripts and people write it.
const office = `[Interface]
Address = 10.66.0.1/24, fd66::1/64
ListenPort = 51821
PrivateKey = ` + keyA + `
PostUp = iptables -A FORWARD -i %i -j ACCEPT; iptables -t nat -A POSTROUTING -o eth0 -j MASQUERADE
DNS = 10.66.0.1

### Client anna
[Peer]
PublicKey = ` + keyB + `
PresharedKey = ` + keyA + `
AllowedIPs = 10.66.0.2/32,fd66::2/128

[peer]
# Name = Branch Office
publickey=` + keyC + `   # the router in the cellar
AllowedIPs = 10.66.0.3
AllowedIPs = 192.168.30.7/24
Endpoint = branch.example.org:51820
PersistentKeepalive = 25
`

const officeConfig = `# Imported from /etc/wireguard/wg0.conf. Stop the old WireGuard interface first: systemctl disable --now wg-quick@wg0
wireguard:
  - name: anna
    publicKey: ` + keyB + `
    presharedKey: wg0-anna.psk
    port: 51821
    key: wg0.key
    tunnel: {local: "10.66.0.1", peer: "10.66.0.2", local6: "fd66::1", peer6: "fd66::2"}
    prefixes: ["10.66.0.2/32", "fd66::2/128"]
  - name: Branch-Office
    publicKey: ` + keyC + `
    endpoint: "branch.example.org:51820"
    keepalive: 25s
    port: 51821
    key: wg0.key
    tunnel: {local: "10.66.0.1", peer: "10.66.0.3"}
    prefixes: ["192.168.30.0/24"]
`

func TestImportOfAnOffice(t *testing.T) {
	for name, text := range map[string]string{
		"as it is":    office,
		"Windows":     strings.ReplaceAll(office, "\n", "\r\n"),
		"byte order":  "\ufeff" + office,
		"from a wiki": strings.ReplaceAll(office, " = ", "\u00a0=\u00a0"),
		"indented":    strings.ReplaceAll(office, "\n", "\n    "),
	} {
		t.Run(name, func(t *testing.T) {
			plain, err := plaintext.Decode([]byte(text))
			if err != nil {
				t.Fatal(err)
			}
			im, err := Import(string(plain), Options{File: "/etc/wireguard/wg0.conf"})
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(officeConfig, string(im.Config)); diff != "" {
				t.Errorf("configuration (-want +got):\n%s", diff)
			}
			if _, err := conf.Parse("f", im.Config); err != nil {
				t.Errorf("the result has faults: %v", err)
			}
			if len(im.Keys) != 2 || im.Keys[0].Name != "wg0.key" || string(im.Keys[0].Data()) != keyA+"\n" {
				t.Errorf("keys %v", im.Keys)
			}
			if text := fmt.Sprintf("%v %+v", im.Keys, im); strings.Contains(text, keyA) || !strings.HasPrefix(text, "[wg0.key ") {
				t.Errorf("want only the names of the keys in %s", text)
			}
			if len(im.Notes) != 2 {
				t.Errorf("notes %v, want those about PostUp and DNS", im.Notes)
			}
		})
	}
}

func TestImportNamesWhatItCannotTake(t *testing.T) {
	peer := "[Peer]\nPublicKey = " + keyB + "\nAllowedIPs = 192.168.1.0/24\n"
	for _, c := range []struct{ name, text, want string }{
		{"nothing", "", "0 has no [Interface]"},
		{"no peer", "[Interface]\nPrivateKey = " + keyA, "0 has no [Peer]"},
		{"client of a provider", "[Interface]\n[Peer]\nPublicKey = " + keyB + "\nAllowedIPs = 0.0.0.0/0\n", "2 everything is behind wg0-peer1"},
		{"key cut off", "[Interface]\nPrivateKey = " + keyA[:40] + "\n" + peer, "2 PrivateKey: not a WireGuard key"},
		{"peer without key", "[Interface]\n[Peer]\nAllowedIPs = 192.168.1.0/24\n", "2 this peer has no PublicKey"},
		{"other protocol", "[Interface]\nJc = 4\n" + peer, `2 "jc" is not known in [Interface]`},
		{"no setting", "[Interface]\nhello\n" + peer, `2 "hello" is not a setting`},
		{"before a section", "PrivateKey = x\n[Interface]\n" + peer, `1 "privatekey" comes before [Interface]`},
		{"prefix", "[Interface]\n[Peer]\nPublicKey = " + keyB + "\nAllowedIPs = lan\n", `4 AllowedIPs "lan"`},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := Import(c.text, Options{File: "wg0.conf"})
			faults, ok := err.(inputerr.List) // it is never wrapped here
			if !ok || len(faults) == 0 {
				t.Fatalf("error %v", err)
			}
			if got := fmt.Sprintf("%d %s", faults[0].Line, faults[0].Problem); !strings.HasPrefix(got, c.want) {
				t.Errorf("fault %q, want %q", got, c.want)
			}
			if strings.Contains(err.Error(), keyA[:40]) {
				t.Error("a secret is in the error")
			}
			if faults[0].Fix == "" {
				t.Error("no fix")
			}
		})
	}
	im, err := Import("[Interface]\n[Peer]\nPublicKey = "+keyB+"\nAllowedIPs = 0.0.0.0/0\n", Options{File: "wg0.conf", Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.7.0/24")}})
	if err != nil || !strings.Contains(string(im.Config), `prefixes: ["192.168.7.0/24"]`) {
		t.Errorf("with --prefix: %v", err)
	}
}

// Whatever a file says, the result is a configuration without foreign keys, or a fault.
func FuzzImport(f *testing.F) {
	f.Add(office, "wg0.conf")
	f.Add("[Interface]\n[Peer]\n# a: b\nPublicKey="+keyB+"\nEndpoint=\"x\\\"\nAllowedIPs=::/0, 1.2.3.4", "a\nb.conf")
	f.Fuzz(func(t *testing.T, text, name string) {
		im, err := Import(text, Options{File: name})
		if err != nil {
			return
		}
		if _, err := conf.Parse("f", im.Config); err == nil {
			return
		} else if faults, ok := err.(conf.Faults); ok { // it is never wrapped here
			for _, fault := range faults {
				if strings.Contains(fault.Problem, "unknown key") || strings.Contains(fault.Problem, "not YAML") {
					t.Errorf("%v in\n%s", fault, im.Config)
				}
			}
		}
	})
}
