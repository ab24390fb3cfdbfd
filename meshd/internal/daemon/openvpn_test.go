package daemon

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestServerSettingsWithoutEffectAreReported(t *testing.T) {
	const entry = "device: tun\nopenvpn: [{name: vpn, mode: server, listen: ':1194', tls: {cert: c, key: k, ca: a}, server: {subnet: 10.8.0.0/24, %s}}]"
	granted := []netip.Prefix{netip.MustParsePrefix("10.8.0.0/24"), netip.MustParsePrefix("192.168.1.0/24")}
	dir := t.TempDir()
	imported := func(text string) string {
		if err := os.WriteFile(filepath.Join(dir, "anna"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		d, _ := conf.ReadClientDir(dir)
		return fmt.Sprintf("imported: {dir: %q, digest: %q}", dir, d.Digest)
	}
	for _, test := range [][2]string{
		{"push: [route 192.168.1.0 255.255.255.0, route 10.8.0.1, route 10.9.0.0 255.255.0.0 net_gateway]", ""},
		{"push: [route 192.168.0.0 255.255.0.0]", "summary"},
		{"clients: [{name: a, push: [route 172.20.0.0 255.255.255.0]}]", "172.20.0.0/24, which no site"},
		{"push: [redirect-gateway def1]", "no exit"},
		{"push: [dhcp-option DNS 10.8.0.1]", "does not answer"},
		{imported(""), "has changed"},
		{imported("disable"), ""},
	} {
		c, err := conf.Parse("f", fmt.Appendf(nil, entry, test[0]))
		if err != nil {
			t.Fatal(err)
		}
		found := newPlan(c, granted, granted, nil, "").serverFindings(core.SelfStatus{}, granted[1:])
		if (found == nil) != (test[1] == "") || !strings.Contains(fmt.Sprint(found), test[1]) {
			t.Errorf("%s: got %v, want %q", test[0], found, test[1])
		}
	}
}
