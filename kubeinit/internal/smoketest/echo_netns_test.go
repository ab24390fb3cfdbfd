//go:build integration

package smoketest

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/netlab"
	"github.com/planetmesh/planetmesh/internal/lab/netlab/netlabtest"
	"github.com/planetmesh/planetmesh/internal/testwait"
)

func TestMain(m *testing.M) {
	if err := netlab.Elevate(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// Two nodes on both sides of a router that knows the ranges of their pods. No
// interface has an address of these yet.
//
//	a ── 10.1.0.0/24 ── r ── 10.2.0.0/24 ── b
//	10.128.1.0/24                  10.128.2.0/24
func newNodes(t *testing.T, mtu int) *netlab.World {
	t.Helper()
	prefix, addr := netip.MustParsePrefix, netip.MustParseAddr
	route := func(dst, via string) netlab.Route { return netlab.Route{Dst: prefix(dst), Via: addr(via)} }
	return netlabtest.Start(t, netlab.Topology{
		Nets: []netlab.Net{
			{Name: "lan1", Prefixes: []netip.Prefix{prefix("10.1.0.0/24"), prefix("fd01::/64")}},
			{Name: "lan2", Prefixes: []netip.Prefix{prefix("10.2.0.0/24"), prefix("fd02::/64")}},
		},
		Hosts: []netlab.HostSpec{
			{Name: "r", Forward: true, Interfaces: []netlab.Iface{
				{Net: "lan1", Name: "eth1", Addrs: []netip.Prefix{prefix("10.1.0.1/24"), prefix("fd01::1/64")}},
				{Net: "lan2", Name: "eth2", MTU: mtu, Addrs: []netip.Prefix{prefix("10.2.0.1/24"), prefix("fd02::1/64")}},
			}, Routes: []netlab.Route{
				route("10.128.1.0/24", "10.1.0.2"), route("10.128.2.0/24", "10.2.0.2"), route("fd80:1::/64", "fd01::2"), route("fd80:2::/64", "fd02::2"),
			}},
			{Name: "a", Forward: true, Interfaces: []netlab.Iface{{Net: "lan1", Name: "eth0", Addrs: []netip.Prefix{prefix("10.1.0.2/24"), prefix("fd01::2/64")}}},
				Gateways: []netip.Addr{addr("10.1.0.1"), addr("fd01::1")}},
			{Name: "b", Forward: true, Interfaces: []netlab.Iface{{Net: "lan2", Name: "eth0", Addrs: []netip.Prefix{prefix("10.2.0.2/24"), prefix("fd02::2/64")}}},
				Gateways: []netip.Addr{addr("10.2.0.1"), addr("fd02::1")}},
		},
	})
}

// exchangeBetween has both nodes try, and returns the faults of each.
func exchangeBetween(t *testing.T, w *netlab.World, a, b string, size int, wait time.Duration) (faults [2][]Fault) {
	t.Helper()
	ends := []Peer{{"a", netip.MustParseAddr(a)}, {"b", netip.MustParseAddr(b)}}
	var wg sync.WaitGroup
	for i := range ends {
		wg.Go(func() {
			e := &Echo{Own: ends[i].Addr, Peers: []Peer{ends[1-i]}, Size: size, Key: testKey, Wait: wait}
			if err := w.Host(ends[i].Name).Do(func() error {
				faults[i] = e.try(t.Context())
				return nil
			}); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	return faults
}

func TestPacketsPassBetweenRangesWithoutPods(t *testing.T) {
	t.Parallel()
	w := newNodes(t, 0)
	for _, tt := range []struct{ a, b string }{{"10.128.1.1", "10.128.2.1"}, {"fd80:1::1", "fd80:2::1"}} {
		if f := exchangeBetween(t, w, tt.a, tt.b, 1500, testwait.Deadline); len(f[0])+len(f[1]) > 0 {
			t.Errorf("%s: %v", tt.a, f)
		}
	}
}

func TestPacketsPassWhereTheBridgeIs(t *testing.T) {
	t.Parallel()
	w := newNodes(t, 0)
	if _, err := w.Host("a").Run(t.Context(), "sh", "-c", "ip link add pmpods0 type bridge && ip addr add 10.128.1.1/24 dev pmpods0 && ip link set pmpods0 up"); err != nil {
		t.Fatal(err)
	}
	if f := exchangeBetween(t, w, "10.128.1.1", "10.128.2.1", 1420, testwait.Deadline); len(f[0])+len(f[1]) > 0 {
		t.Errorf("%v", f)
	}
}

func TestPacketsAboveThePathMTUFail(t *testing.T) {
	t.Parallel()
	w := newNodes(t, 1400)
	if f := exchangeBetween(t, w, "10.128.1.1", "10.128.2.1", 1400, testwait.Deadline); len(f[0])+len(f[1]) > 0 {
		t.Errorf("1400 bytes: %v", f)
	}
	f := exchangeBetween(t, w, "10.128.1.1", "10.128.2.1", 1420, 3*time.Second)
	for i := range f {
		if len(f[i]) != 1 || !strings.Contains(f[i][0].Text, "128 bytes are answered, and none of 1420") {
			t.Errorf("1420 bytes: %v", f[i])
		}
	}
}

func TestMissingRouteFails(t *testing.T) {
	t.Parallel()
	w := newNodes(t, 0)
	if _, err := w.Host("r").Run(t.Context(), "ip", "route", "del", "10.128.2.0/24"); err != nil {
		t.Fatal(err)
	}
	f := exchangeBetween(t, w, "10.128.1.1", "10.128.2.1", 1420, 3*time.Second)
	if len(f[0]) != 1 || !strings.Contains(f[0][0].Text, "packets from the peer arrive, but none reaches it") {
		t.Errorf("a: %v", f[0])
	}
	if len(f[1]) != 1 || !strings.Contains(f[1][0].Text, "none arrives from the peer") {
		t.Errorf("b: %v", f[1])
	}
}
