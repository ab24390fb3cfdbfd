package core

import (
	"context"
	"net"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/diagnose"
	"github.com/planetmesh/planetmesh/overlay/internal/host/portmap"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/teardown"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/connsync"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
)

// platform is the only path from a Mesh to the code that configures the kernel. Only Open refers to fullPlatform, so the linker
// drops that code, with nftables and netlink, from a program that calls only OpenWithoutTUN. For the same reason, no field of
// a Mesh has a concrete type of that code. lab/repotest/deptest checks the linked program.
type platform interface {
	// cleanupLastRun removes the rules and routes that the last run has left under another configuration.
	cleanupLastRun(*Mesh)
	// chooseDatapath also returns the function that undoes its changes after a start that fails.
	chooseDatapath(router.DatapathConfig) (_ router.Datapath, undo func() error, _ error)
	openHost(router.Config) (router.Host, error)
	openDevice(*Mesh, wgdev.Config) (wgdev.Device, error)
	// portMapper returns the constructor for discovery.Config.NewMapper, or nil.
	portMapper(*Mesh) func(portmap.Config) discovery.Mapper
	// connections needs a TUN device.
	connections(*Mesh) hostConnections
	// conntrack returns nil without a TUN device.
	conntrack(router.Host) connsync.Table
	// network returns the network through which the diagnosis sends this gateway's own packets into the mesh.
	network(*Mesh) diagnose.Network
}

// hostConnections is router.Connections.
type hostConnections interface {
	teardown.Connections
	ProbeIPv6(func(netip.Addr) bool)
	Run(context.Context) error
}

// rootlessPlatform supports the devices that change nothing on the host.
type rootlessPlatform struct{}

func (rootlessPlatform) cleanupLastRun(*Mesh) {}

func (rootlessPlatform) chooseDatapath(cfg router.DatapathConfig) (router.Datapath, func() error, error) {
	d, err := router.NoDatapath(cfg)
	return d, func() error { return nil }, err
}

func (rootlessPlatform) openHost(cfg router.Config) (router.Host, error) {
	return router.OpenUnmanaged(cfg), nil
}

func (rootlessPlatform) openDevice(_ *Mesh, cfg wgdev.Config) (wgdev.Device, error) {
	return wgdev.OpenWithoutTUN(cfg)
}

func (rootlessPlatform) portMapper(*Mesh) func(portmap.Config) discovery.Mapper { return nil }
func (rootlessPlatform) connections(*Mesh) hostConnections                      { return nil }
func (rootlessPlatform) conntrack(router.Host) connsync.Table                   { return nil }
func (rootlessPlatform) network(m *Mesh) diagnose.Network                       { return diagnose.Dialer(m.DialContext) }

// fullPlatform supports all devices.
type fullPlatform struct{ rootlessPlatform }

func (fullPlatform) cleanupLastRun(m *Mesh) { m.cleanupLastRun() }

func (fullPlatform) chooseDatapath(cfg router.DatapathConfig) (router.Datapath, func() error, error) {
	d, err := router.ChooseDatapath(cfg)
	return d, d.Undo, err
}

func (fullPlatform) openHost(cfg router.Config) (router.Host, error) { return router.Open(cfg) }

func (fullPlatform) openDevice(m *Mesh, cfg wgdev.Config) (wgdev.Device, error) {
	if m.datapath.Kind == DatapathKernel {
		return wgdev.OpenKernel(cfg, wgdev.KernelConfig{Owner: m.self.ID.String()})
	}
	return wgdev.Open(cfg)
}

func (fullPlatform) portMapper(m *Mesh) func(portmap.Config) discovery.Mapper {
	if m.cfg.PortMapping != PortMappingAuto {
		return nil
	}
	return discovery.NewPortMapper
}

func (fullPlatform) connections(m *Mesh) hostConnections {
	return router.NewConnections(m.cfg.Interface, m.report)
}

func (fullPlatform) conntrack(host router.Host) connsync.Table {
	if table, ok := router.ConntrackOf(host); ok {
		return table
	}
	return nil
}

func (p fullPlatform) network(m *Mesh) diagnose.Network {
	if m.cfg.Device == DeviceTUN && m.hooks.Device == nil {
		return diagnose.Mapped{Network: diagnose.Kernel{Dialer: new(net.Dialer)}, Map: m.cfg.Map}
	}
	return p.rootlessPlatform.network(m)
}

// runHostConnections is the loop of Mesh.hostConnections, if the gateway has that component.
func (m *Mesh) runHostConnections(ctx context.Context) error {
	if m.hostConnections == nil {
		return nil
	}
	return m.hostConnections.Run(ctx)
}
