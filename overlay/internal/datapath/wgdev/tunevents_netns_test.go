//go:build integration && linux

package wgdev

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// As many interfaces as a host of containers starts and stops together make the
// kernel drop news about them. The interface goes on, and what happened to it
// meanwhile is seen.
func TestTUNOutlivesABurstOfInterfaces(t *testing.T) {
	if !isolated(t) {
		return
	}
	here, _ := newTUNPair(t, 0)
	var b strings.Builder
	for i := range 300 {
		fmt.Fprintf(&b, "link add c%d group 7 type veth peer name d%d group 7\n", i, i)
	}
	batch := filepath.Join(t.TempDir(), "batch")
	if err := os.WriteFile(batch, []byte(b.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	for range 3 {
		ip(t, "-batch "+batch)
		ip(t, "link set group 7 up")
		ip(t, "link del group 7")
	}
	pings(t) // a packet is when the device would notice
	ip(t, "link set pm0 down")
	ip(t, "link set pm0 up")
	ip(t, "route add 10.2.0.0/16 dev pm0 src 10.1.0.1") // went with the link
	pings(t)
	if err := here.Err(); err != nil {
		t.Error(err)
	}
}

func TestTUNTellsOfUpDownAndMTU(t *testing.T) {
	if !isolated(t) {
		return
	}
	d, err := openTUN("pm0", 1400)
	if err != nil {
		t.Fatal(err)
	}
	next := func(want tun.Event) {
		t.Helper()
		select {
		case got := <-d.Events():
			if got != want {
				t.Fatalf("event %v, want %v", got, want)
			}
		case <-time.After(testwait.Deadline):
			t.Fatalf("no event %v", want)
		}
	}
	next(tun.EventMTUUpdate)
	ip(t, "link set pm0 up")
	next(tun.EventUp)
	ip(t, "link set pm0 mtu 1300")
	next(tun.EventMTUUpdate)
	if mtu, err := d.MTU(); mtu != 1300 || err != nil {
		t.Errorf("MTU %d, %v; want 1300", mtu, err)
	}
	ip(t, "link set pm0 down")
	next(tun.EventDown)
	if err := d.Close(); err != nil {
		t.Error(err)
	}
	if _, open := <-d.Events(); open {
		t.Error("an event after Close")
	}
}
