package monitor

import (
	"encoding/json"
	"net/http"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// targets serves Prometheus's HTTP service discovery (http_sd_configs). It lists the permanent gateways of this
// organisation at their overlay addresses, which change with their keys. It assumes that all gateways use the same port.
type targets struct {
	mesh interface{ Status() core.Status }
	port uint16
}

type targetGroup struct {
	Targets []netip.AddrPort  `json:"targets"`
	Labels  map[string]string `json:"labels"`
}

func (t targets) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	s := t.mesh.Status()
	groups := []targetGroup{t.group(s.Self.Overlay, s.Self.Gateway)}
	for _, p := range s.Peers {
		inOrganisation := p.Organisation == s.Self.Organisation && p.State != core.PeerLeft && p.State != core.PeerRevoked
		expectedDown := p.Intermittent && p.State != core.PeerUp
		if inOrganisation && !p.Ephemeral && !expectedDown {
			groups = append(groups, t.group(p.Overlay, p.Gateway))
		}
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(groups) // fails only if the client is gone
}

func (t targets) group(addr netip.Addr, gateway string) targetGroup {
	return targetGroup{[]netip.AddrPort{netip.AddrPortFrom(addr, t.port)}, map[string]string{"instance": gateway}}
}
