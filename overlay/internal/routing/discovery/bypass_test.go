package discovery

import (
	"context"
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
)

// reroutingHost installs the next bypass routes, whatever it is asked for. It is also the port.
type reroutingHost struct {
	router.Host
	Port
	installed, next []hostnet.BypassRoute
	rerouted        func(netip.Addr) bool
}

func (h *reroutingHost) Facts() hostnet.Facts                        { return hostnet.Facts{Bypass: h.installed} }
func (h *reroutingHost) ResetSources(rerouted func(netip.Addr) bool) { h.rerouted = rerouted }

func (h *reroutingHost) SetBypass(context.Context, hostnet.Facts, []netip.Addr, []netip.Prefix) (bool, error) {
	h.installed = h.next
	return true, nil
}

func TestAnotherBypassRouteResetsTheSourceAddress(t *testing.T) {
	through := func(addr, uplink string) hostnet.BypassRoute {
		return hostnet.BypassRoute{To: netip.MustParsePrefix(addr + "/32"), Interface: uplink}
	}
	s, _, _, _ := newService(Config{})
	h := &reroutingHost{
		Host: s.cfg.Host, Port: s.cfg.Port,
		installed: []hostnet.BypassRoute{through("192.0.2.1", "wan2"), through("192.0.2.2", "wan2"), through("192.0.2.3", "wan2")},
		next:      []hostnet.BypassRoute{through("192.0.2.1", "wan2"), through("192.0.2.2", "ppp0"), through("192.0.2.4", "wan2")},
	}
	s.cfg.Host, s.cfg.Port = h, h
	if s.UpdateBypass(t.Context()); h.rerouted == nil {
		t.Fatal("no source address was reset")
	}
	for addr, want := range map[string]bool{"192.0.2.1": false, "192.0.2.2": true, "192.0.2.3": true, "192.0.2.4": true, "192.0.2.5": false} {
		if got := h.rerouted(netip.MustParseAddr(addr)); got != want {
			t.Errorf("source address for %s reset: %v, want %v", addr, got, want)
		}
	}
}
