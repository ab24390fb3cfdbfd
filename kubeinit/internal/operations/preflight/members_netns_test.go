//go:build integration

package preflight

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// TestAddressOnTheLoopbackInterfaceUsesTheMTUOfItsRoute: nodes that are members of the mesh have such.
func TestAddressOnTheLoopbackInterfaceUsesTheMTUOfItsRoute(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.run("m1", "ip", "address", "add", "10.77.0.1/32", "dev", "lo")
	l.run("m1", "ip", "link", "set", "eth0", "mtu", "1420")
	l.run("m1", "ip", "route", "add", "10.2.0.0/24", "via", "10.1.0.1", "src", "10.77.0.1")
	l.run("r", "ip", "route", "add", "10.77.0.1", "via", "10.1.0.11")
	l.inv.Hosts = []inventory.Host{*l.inv.Host("m1"), *l.inv.Host("w1")}
	l.inv.Host("m1").NodeIP = netip.MustParseAddr("10.77.0.1")
	l.run("w1", "ip", "link", "set", "eth0", "mtu", "1420")
	r, _ := l.check()
	if p := r.Pair("m1", "w1"); p.Link != 1420 {
		t.Errorf("%+v, want a link MTU of 1420", p)
	}
}

// Two single machines are yet to join the mesh, and a firewall of the first one drops what it
// does not know.
func TestPortOfMeshdIsTriedBeforeAnyHostJoins(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.inv.Sites[1].Mesh = inventory.MeshNode
	for i, name := range []string{"w1", "w2"} {
		h := l.inv.Host(name)
		h.SSH.Address = h.NodeIP.String()
		h.NodeIP = netip.AddrFrom4([4]byte{10, 77, 0, byte(1 + i)})
	}
	closed := func() (found []string) {
		r := mustRunAll(t, l.inv, l.hosts, l.o)
		if len(r.Outside) == 0 {
			t.Fatal("nothing was tried")
		}
		for _, f := range Findings(&r, l.inv) {
			if f.ID == check.MeshPortClosed {
				found = append(found, f.Text)
			}
		}
		return found
	}
	if found := closed(); len(found) > 0 {
		t.Errorf("with nothing closed: %q", found)
	}
	const input = "table inet f { chain c { type filter hook input priority 0; %s udp dport 17946 drop; }; }"
	l.run("w1", "nft", fmt.Sprintf(input, "ct state established accept;"))
	if found := closed(); len(found) > 0 {
		t.Errorf("closed on w1: %q", found)
	}
	for _, name := range []string{"w1", "w2"} { // without the rule for replies, because the last check has left a connection
		l.run(name, "nft", "flush ruleset; "+fmt.Sprintf(input, ""))
	}
	if found := closed(); len(found) != 1 || !strings.HasPrefix(found[0], "w2 and w1 do not reach each other on UDP port") {
		t.Errorf("closed on both: %q", found)
	}
}
