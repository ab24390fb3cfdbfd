//go:build integration && linux

package router

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"testing"

	"github.com/planetmesh/planetmesh/internal/lab/netlab"
	"github.com/planetmesh/planetmesh/internal/lab/netlab/netlabtest"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peers/peerstest"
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
	gateway := netlabtest.Start(t, netlab.Topology{
		Nets:  []netlab.Net{{Name: "lan", Prefixes: prefixes("10.1.0.0/24")}},
		Hosts: []netlab.HostSpec{{Name: "gw", Interfaces: []netlab.Iface{{Net: "lan", Name: "lan0", Addrs: prefixes("10.1.0.1/24")}}}},
	}).Host("gw")
	err := gateway.Do(func() (err error) {
		if err := exec.Command("ip", "tuntap", "add", "pm0", "mode", "tun").Run(); err != nil {
			return err
		}
		h, err := Open(Config{TUN: true, Interface: "pm0", Dir: gateway.Dir(), KeepHost: true, Report: peerstest.New().Report})
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, h.Close(false)) }()
		if err := exec.Command("ip", "route", "add", "10.2.0.9", "via", "10.1.0.254").Run(); err != nil {
			return err
		}
		h.Check()
		if _, ok := h.Facts().Overrides(netip.MustParseAddr("10.2.0.9"), netip.MustParsePrefix("10.2.0.0/24")); !ok {
			t.Error("the facts after Check lack the route")
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
