//go:build integration && linux

package link

import (
	"fmt"
	"net/netip"
	"os"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

func TestMain(m *testing.M) {
	if err := netlab.Elevate(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// b has two addresses, and the firewall of a lets in answers only:
//
//	a eth0 ────── lan ────── eth0 b
//	10.1.0.1                 10.1.0.2, 10.1.0.12
//	fd01::1                  fd01::2, fd01::12
//
// b is known by the second. Both reach each other, also while that is away.
func TestGatewayIsReachedAtItsSecondAddress(t *testing.T) {
	addrs := func(text ...string) (out []netip.Prefix) {
		for _, s := range text {
			out = append(out, netip.MustParsePrefix(s))
		}
		return out
	}
	w := netlabtest.Start(t, netlab.Topology{
		Nets: []netlab.Net{{Name: "lan", Prefixes: addrs("10.1.0.0/24", "fd01::/64")}},
		Hosts: []netlab.HostSpec{
			{Name: "a", Interfaces: []netlab.Iface{{Net: "lan", Name: "eth0", Addrs: addrs("10.1.0.1/24", "fd01::1/64")}},
				Firewall: "table inet answers { chain in { type filter hook input priority 0; meta l4proto udp ct state new drop; }; }"},
			{Name: "b", Interfaces: []netlab.Iface{{Net: "lan", Name: "eth0", Addrs: addrs("10.1.0.2/24", "10.1.0.12/24", "fd01::2/64", "fd01::12/64")}}},
		},
	})
	on := func(host string, number byte) (g *gateway) {
		if err := w.Host(host).Do(func() error {
			g = newGateway(t, nil, number)
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		return g
	}
	a, b := on("a", 1), on("b", 2)
	a.run(t)
	b.run(t)
	introduce(t, a, b)
	ip := func(args ...string) {
		t.Helper()
		if _, err := w.Host("b").Run(t.Context(), "ip", args...); err != nil {
			t.Fatal(err)
		}
	}
	for _, row := range []struct{ a, first, second, length string }{{"10.1.0.1", "10.1.0.2", "10.1.0.12", "/24"}, {"fd01::1", "fd01::2", "fd01::12", "/64"}} {
		reach := func(asked string) {
			t.Helper()
			a.SetPath(b.own.ID, via.Named(b.at(asked)))
			mustProbe(t, a, b, b.at(asked))
			b.SetPath(a.own.ID, via.Named(a.at(row.a)))
			testwait.True(t, "a reply to b", func() bool { // from another address after the first tries, if one is gone
				before := b.Counters().Replies
				if err := b.SendProbe(a.own.ID, via.Named(a.at(row.a)), [16]byte{1}, ProbeSize); err != nil {
					t.Fatal(err)
				}
				for range 100 {
					if b.Counters().Replies > before {
						return true
					}
					probeAndWait(t, a, b) // a round trip later
				}
				return false
			})
			before := a.Counters().NoDevice
			if err := b.Bind().Send([][]byte{numbered(1), numbered(2)}, b.bind.endpointOf(t, a.own.ID)); err != nil {
				t.Fatal(err)
			}
			testwait.True(t, "packets of WireGuard from b", func() bool { return a.Counters().NoDevice == before+2 })
		}
		b.addr = b.at(row.second) // for probeAndWait
		reach(row.second)
		ip("address", "del", row.second+row.length, "dev", "eth0")
		b.ClearSources()
		b.addr = b.at(row.first)
		reach(row.first)
		netlabtest.AddAddress(t, w.Host("b"), "eth0", row.second+row.length)
		b.ClearSources()
		b.addr = b.at(row.second)
		reach(row.second)
	}
}
