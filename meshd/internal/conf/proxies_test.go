package conf

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestProxiesAreRead(t *testing.T) {
	c, err := Parse("f", []byte(`device: netstack
proxy: 1080
forward:
  - {listen: ":2222", to: "10:22"}
  - {listen: "[::1]:5353", to: "192.168.10.1:53", protocol: udp}
expose:
  - port: 8888
  - {port: 8888, to: "printer.lan:9", protocol: udp}
proxyLAN: [192.168.20.0/24]
`))
	if err != nil {
		t.Fatal(err)
	}
	at := netip.MustParseAddrPort
	want := Proxies{
		Listen:  at("127.0.0.1:1080"),
		Forward: []Forward{{"tcp", at("127.0.0.1:2222"), "10:22"}, {"udp", at("[::1]:5353"), "192.168.10.1:53"}},
		Expose:  []Expose{{"tcp", 8888, "127.0.0.1:8888"}, {"udp", 8888, "printer.lan:9"}},
		LAN:     []netip.Prefix{netip.MustParsePrefix("192.168.20.0/24")},
	}
	if diff := cmp.Diff(want, c.Proxies, equal); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestWrongProxiesAreRefused(t *testing.T) {
	const netstack = "device: netstack\n"
	for text, want := range map[string]string{
		"device: tun\nproxy: 1080":                                 "f:2: proxy: does not work with device: tun; want device: netstack",
		netstack + "proxy: 0":                                      "f:2: proxy: ",
		netstack + "proxy: example.org:1080":                       "want a port on loopback",
		netstack + "forward: [{listen: 1}]":                        `"to:"`,
		netstack + "forward: [{listen: 1, to: zurich}]":            "want HOST:PORT in the mesh",
		netstack + "forward: [{listen: 1, to: 'a b:1'}]":           "want HOST:PORT in the mesh",
		netstack + "proxy: 1\nforward: [{listen: 1, to: 'a:1'}]":   "f:3: forward[0]: ",
		netstack + "expose: [{port: 1}, {port: 1}]":                "each port once",
		netstack + "expose: [{port: 1, to: '0.0.0.0:1'}]":          "want HOST:PORT",
		netstack + "expose: [{port: 1, protocol: icmp}]":           "tcp or udp",
		netstack + "proxyLAN: [127.0.0.0/8]":                       "not routable",
		netstack + "proxyLAN: [192.168.20.0/24, 192.168.20.64/26]": "overlaps",
	} {
		if _, err := Parse("f", []byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func TestCredentialsOfTheProxyAreRead(t *testing.T) {
	for _, tt := range []struct {
		text string
		mode os.FileMode
		want string
	}{{"ada:se:cret\r\n", 0o600, ""}, {"ada:secret", 0o644, "chmod 600"}, {"secret", 0o600, "USER:PASSWORD"}, {"a:secret\nb:c", 0o600, "one line"}} {
		file := filepath.Join(t.TempDir(), "auth")
		if err := errors.Join(os.WriteFile(file, []byte(tt.text), 0o600), os.Chmod(file, tt.mode)); err != nil {
			t.Fatal(err)
		}
		c, err := Read("f", []byte("device: netstack\nproxyAuth: "+file))
		switch {
		case tt.want != "":
			if err == nil || !strings.Contains(err.Error(), tt.want) || strings.Contains(err.Error(), "secret") {
				t.Errorf("%q: error %v, want %q", tt.text, err, tt.want)
			}
		case err != nil || !c.Proxies.Auth.Accepts([]byte("ada:se:cret")) || c.Proxies.Auth.Accepts([]byte("ada:")):
			t.Errorf("%q: error %v, or other credentials", tt.text, err)
		}
	}
}
