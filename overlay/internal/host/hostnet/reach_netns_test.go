//go:build integration && linux

package hostnet

import (
	"path/filepath"
	"testing"
)

// The kernel names the kinds as the table does.
func TestReachIsThatOfRealInterfaces(t *testing.T) {
	if !isolated(t) {
		return
	}
	for _, args := range [][]string{
		{"br-1", "type", "bridge"},
		{"wan0", "type", "veth", "peer", "name", "far0"},
		{"vx0", "type", "vxlan", "id", "7", "dstport", "4789"},
	} {
		run(t, "ip", append([]string{"link", "add"}, args...)...)
	}
	run(t, "ip", "tuntap", "add", "tun7", "mode", "tun")
	h, err := Open(Config{Link: "pm0", Journal: filepath.Join(t.TempDir(), "journal")})
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	f, err := h.Facts()
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]Reach{
		"lo": ReachWire, "br-1": ReachInside, "wan0": ReachWire, "vx0": ReachInside, "tun7": ReachTunnel,
	} {
		if i, ok := f.Interface(name); !ok || i.Reach != want {
			t.Errorf("reach of %s is %d (found: %v), want %d", name, i.Reach, ok, want)
		}
	}
}
