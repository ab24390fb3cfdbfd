//go:build integration

package lancheck

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
)

// announcedVariable makes the test program print its warnings about a prefix. /proc/net shows only the namespace of a process.
const announcedVariable = "LANCHECK_ANNOUNCED"

func TestMain(m *testing.M) {
	if prefix := os.Getenv(announcedVariable); prefix != "" {
		fmt.Print(strings.Join(PartlyRoutedWarnings([]netip.Prefix{netip.MustParsePrefix(prefix)}, "pm0"), "\n"))
		return
	}
	if err := netlab.Elevate(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	m.Run()
}

func TestPrefixBehindTheDefaultRouteIsNamedUnlessTheHostHasOnlyItsUplink(t *testing.T) {
	const (
		uplink = "ip link add eth8 type veth peer name isp; ip address add 203.0.113.9/24 dev eth8; ip link set isp up; ip link set eth8 up\n" +
			"ip route add default via 203.0.113.1\n"
		card = "ip link add eth9 type veth peer name cable; ip link set cable up; ip link set eth9 up\n" +
			"until ip link show eth9 | grep -q 'state UP'; do sleep 0.05; done\n"
	)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name, setup string
		warns       bool
	}{
		{"only the uplink", "", false},
		{"a LAN in the prefix", card + "ip address add 10.1.1.1/24 dev eth9", true},
		{"a part behind a transfer network", card + "ip address add 172.16.0.1/30 dev eth9; ip route add 10.1.1.0/24 via 172.16.0.2", true},
		{"a card without an address", card, true},
		{"a management network", card + "ip address add 172.16.0.1/24 dev eth9", false},
		{"a route for the whole prefix", card + "ip route add 10.1.0.0/16 via 203.0.113.1", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			host := netlabtest.Start(t, netlab.Topology{Hosts: []netlab.HostSpec{{Name: "gateway"}}}).Host("gateway")
			script := uplink + tt.setup + "\n" + announcedVariable + `=10.1.0.0/16 exec "$0"`
			out, err := host.Run(testwait.Context(t), "sh", "-ec", script, self)
			if err != nil || strings.Contains(out, "10.1.0.0/16") != tt.warns {
				t.Errorf("the warnings are %q, with error %v", out, err)
			}
		})
	}
}
