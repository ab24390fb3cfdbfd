//go:build linux

// Package netlabtest lets tests use worlds of package netlab.
package netlabtest

import (
	"context"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// Start builds the world and closes it at the end of the test, which fails if something of the world is left over then. It
// fails the test at once where the rights are missing: see [netlab.Elevate] for TestMain.
func Start(t testing.TB, topology netlab.Topology) *netlab.World {
	t.Helper()
	ctx := testwait.Context(t)
	w, err := netlab.Start(ctx, topology)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := w.Close(); err != nil {
			t.Error(err)
		}
	})
	return w
}

// Snapshots takes a snapshot of each of the hosts; at the end of the test each must look the same again. Call
// it after [Start] and before anything is started that has to clean up after itself.
func Snapshots(t testing.TB, w *netlab.World, hosts ...string) {
	t.Helper()
	before := make(map[string]string)
	for _, name := range hosts {
		before[name] = mustSnapshot(t.Context(), t, w, name)
	}
	t.Cleanup(func() {
		for _, name := range hosts {
			after := mustSnapshot(context.Background(), t, w, name)
			for _, line := range netlab.DiffSnapshots(before[name], after) {
				t.Errorf("host %s is not as it was: %s", name, line)
			}
		}
	})
}

func mustSnapshot(ctx context.Context, t testing.TB, w *netlab.World, name string) string {
	t.Helper()
	s, err := w.Host(name).Snapshot(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// AddAddress adds an address with its prefix length to a link, and waits until the host receives on that address. Even
// with nodad, an IPv6 address gets its local route only later, in addrconf_dad_work (Linux, net/ipv6/addrconf.c).
func AddAddress(t testing.TB, h *netlab.Host, link, prefix string) {
	t.Helper()
	if _, err := h.Run(t.Context(), "ip", "address", "add", prefix, "dev", link, "nodad"); err != nil {
		t.Fatal(err)
	}
	address, _, _ := strings.Cut(prefix, "/")
	testwait.True(t, "the local route of "+address, func() bool {
		route, err := h.Run(t.Context(), "ip", "route", "get", address)
		return err == nil && strings.HasPrefix(route, "local ")
	})
}
