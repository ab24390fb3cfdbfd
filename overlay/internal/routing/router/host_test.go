package router

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestImpossibleDatapathIsRefused(t *testing.T) {
	for want, cfg := range map[string]DatapathConfig{
		"want device tun":    {Device: "netstack", Want: meshtypes.DatapathKernel},
		"network of its own": {Device: "tun", Want: meshtypes.DatapathKernel, Virtual: true, Interface: "pm-none"},
	} {
		if _, err := ChooseDatapath(cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

func TestAutomaticDatapathSaysWhyItIsUserspace(t *testing.T) {
	d, err := ChooseDatapath(DatapathConfig{Device: "tun", Want: "auto", Shaping: true, Interface: "pm-none", Owner: "gateway"})
	if err != nil || d.Kind != meshtypes.DatapathUserspace || !strings.Contains(d.Why, "cannot shape") {
		t.Errorf("got %v, %v", d, err)
	}
}

func TestTUNDeviceNeedsAStateDirectory(t *testing.T) {
	if _, err := Open(Config{TUN: true, Interface: "pm-none"}); err == nil || !strings.Contains(err.Error(), "want a store in a directory") {
		t.Errorf("got %v", err)
	}
}

func TestLANRoutesAreValidated(t *testing.T) {
	route := func(p string) hostnet.LANRoute {
		return hostnet.LANRoute{Prefix: netip.MustParsePrefix(p), Via: netip.MustParseAddr("192.168.1.9")}
	}
	granted, good := prefixes("10.128.0.0/14"), route("10.128.1.0/24")
	if err := ValidateLANRoutes([]hostnet.LANRoute{good}, granted); err != nil {
		t.Error(err)
	}
	for want, routes := range map[string][]hostnet.LANRoute{
		"given twice":       {good, good},
		"is not granted":    {route("10.0.0.0/24")},
		"want at most 1024": make([]hostnet.LANRoute, MaxLANRoutes+1),
	} {
		if err := ValidateLANRoutes(routes, granted); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
