package daemon

import (
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/monitor"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// startMonitoring serves the metrics and the status page, if they are configured, from the status of the control socket.
func (d *Daemon) startMonitoring(g *gateway, control *ctl.Server) (*monitor.Server, error) {
	return monitor.Start(monitor.Config{
		Listen: d.cfg.Initial.Metrics, Device: d.cfg.Initial.Device, Mesh: g.mesh, Source: monitored{control, g},
		Software: d.cfg.Software, Log: d.log,
	})
}

// monitored implements metrics.Source.
type monitored struct {
	*ctl.Server
	gateway *gateway
}

// Limits adds the limits of meshd to those of the mesh.
func (m monitored) Limits() []core.Limit {
	p := m.gateway.current.Load()
	return append(m.gateway.mesh.Limits(),
		core.Limit{Name: "openvpn_tunnels", Used: len(p.conf.OpenVPN), Max: conf.MaxAttachments},
		core.Limit{Name: "wireguard_peers", Used: len(p.conf.WireGuard), Max: wireguard.MaxPeers},
		core.Limit{Name: "route_sets", Used: len(p.sets), Max: routeset.MaxSets},
	)
}
