//go:build integration && linux

package router

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"testing"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

func TestMain(m *testing.M) {
	if err := netlab.Elevate(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// Run is not called, as when meshd doctor asks before the daemon has handled the kernel's notification.
func TestCheckSeesARouteThatWasJustAdded(t *testing.T) {
	onGateway(t, Config{KeepHost: true}, func(h Host, _ State) error {
		err := exec.Command("ip", "route", "add", "10.2.0.9", "via", "10.1.0.253").Run()
		h.Check()
		if _, ok := h.Facts().Overrides(netip.MustParseAddr("10.2.0.9"), netip.MustParsePrefix("10.2.0.0/24")); !ok {
			t.Error("the facts after Check lack the route")
		}
		return err
	})
}
