//go:build integration

package preflight

import (
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
)

// advertise sends a router advertisement (RFC 4861, section 4.2): a default router for
// half an hour.
func advertise(t *testing.T, router *netlab.Host) {
	t.Helper()
	err := router.Do(func() error {
		fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_ICMPV6)
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(fd) }()
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MULTICAST_HOPS, 255); err != nil {
			return err
		}
		eth0, err := net.InterfaceByName("eth0")
		if err != nil {
			return err
		}
		to := &unix.SockaddrInet6{Addr: netip.MustParseAddr("ff02::1").As16(), ZoneId: uint32(eth0.Index)}
		return unix.Sendto(fd, []byte{134, 0, 0, 0, 64, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0}, 0, to)
	})
	if err != nil {
		t.Fatal(err)
	}
}

// A host that learned its default route has it after it began to forward, and hears of
// the next one too. The same host without the parameters loses it.
func TestForwardingKeepsAdvertisedRoutes(t *testing.T) {
	t.Parallel()
	lan := []netip.Prefix{netip.MustParsePrefix("10.1.0.0/24")}
	w := netlabtest.Start(t, netlab.Topology{
		Nets: []netlab.Net{{Name: "lan", Prefixes: lan}},
		Hosts: []netlab.HostSpec{
			{Name: "r", Forward: true, Interfaces: []netlab.Iface{{Net: "lan", Name: "eth0", Addrs: []netip.Prefix{netip.MustParsePrefix("10.1.0.1/24")}}}},
			{Name: "h", Interfaces: []netlab.Iface{{Net: "lan", Name: "eth0", Addrs: []netip.Prefix{netip.MustParsePrefix("10.1.0.2/24")}}}},
		},
	})
	h := w.Host("h")
	run := func(args ...string) string {
		t.Helper()
		out, err := h.Run(t.Context(), args[0], args[1:]...)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	routed := func() bool { return strings.Contains(run("ip", "-6", "route", "show", "default"), "proto ra") }
	learn := func() {
		t.Helper()
		testwait.True(t, "the host learns a default route", func() bool {
			advertise(t, w.Host("r"))
			return routed()
		})
	}
	run("sysctl", "-qw", "net.ipv6.conf.eth0.disable_ipv6=0", "net.ipv6.conf.eth0.accept_ra=1", "net.ipv6.conf.all.forwarding=0")
	gathered := func() *facts.Facts {
		t.Helper()
		f, err := facts.Gather(t.Context(), &labHost{testHost: testHost{name: "h"}, h: h, real: true})
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	learn()
	values := gathered().AcceptRA()
	if !slices.Equal(slices.Collect(maps.Keys(values)), []string{"net.ipv6.conf.eth0.accept_ra"}) {
		t.Fatalf("parameters %v, want that of eth0", values)
	}
	run("sysctl", "-qw", "net.ipv6.conf.all.forwarding=1")
	if routed() {
		t.Error("this kernel keeps advertised routes by itself")
	}
	run("sysctl", "-qw", "net.ipv6.conf.all.forwarding=0")
	learn()
	for key, value := range values {
		run("sysctl", "-q", "-w", "--", key+"="+value)
	}
	run("sysctl", "-qw", "net.ipv6.conf.all.forwarding=1")
	if !routed() {
		t.Error("the route is gone")
	}
	learn()
	if again := gathered().AcceptRA(); !maps.Equal(again, values) {
		t.Errorf("a second apply wants %v, and the first %v", again, values)
	}
}
