package core

import (
	"context"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/aesgcm"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/egress"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
)

// openDatapath opens the UDP port with its transports, the device and the host, and adds their cleanup to undo.
// configured is passed on to openDevice.
func (m *Mesh) openDatapath(ctx context.Context, configured <-chan struct{}, undo *rollback) (err error) {
	var undoDatapath func() error
	m.datapath, undoDatapath, err = m.platform.chooseDatapath(router.DatapathConfig{
		Want:      m.cfg.Datapath,
		Device:    m.cfg.Device,
		Interface: m.cfg.Interface,
		MTU:       m.cfg.MTU,
		Owner:     m.self.ID.String(),
		Virtual:   m.cfg.ListenPacket != nil,
		Simulated: m.hooks.Device != nil,
		Shaping:   m.cfg.Shaping != Shaping{},
		Inherited: m.fds.Has(wgdev.TUNFile),
	})
	if err != nil {
		return err
	}
	undo.add(undoDatapath)
	m.port, err = m.openPort(ctx)
	if err != nil {
		return err
	}
	undo.add(m.port.Close)
	if err := m.buildTransports(); err != nil {
		return err
	}
	// The interface must exist before the host is opened. Routes and rules refer to the interface by name, so only the
	// process that owns the interface may change them. A userspace device creates its interface, so it opens before the host.
	// For the kernel's WireGuard, ChooseDatapath has already created the interface, and the device opens after the host.
	inKernel := m.datapath.Kind == DatapathKernel
	if !inKernel {
		m.device, err = m.openDevice(configured)
		if err != nil {
			return err
		}
		undo.add(m.device.Close)
	}
	m.host, err = m.openHost()
	if err != nil {
		return err
	}
	const keepProtection = true // a failed Open must not release packets to the uplink
	undo.add(func() error { return m.host.Close(keepProtection) })
	if inKernel {
		m.device, err = m.openDevice(configured)
		if err != nil {
			return err
		}
		undo.add(m.device.Close)
	}
	if kernel, ok := m.device.(wgdev.KernelDevice); ok {
		m.host.SetKernelPort(kernel.ListenPort())
	}
	return nil
}

// acceptsAES reports whether the device has AES-256-GCM beside WireGuard's cipher. The data path must have been chosen.
func (m *Mesh) acceptsAES() bool {
	hasDevice := m.cfg.Device != DeviceNone || m.hooks.Device != nil
	isOwnImplementation := m.cfg.Datapath != DatapathWireGuardGo && m.datapath.Kind != DatapathKernel
	return hasDevice && isOwnImplementation && m.cfg.Cipher != CipherChaCha20Poly1305 && aesgcm.Available()
}

// mayHaveSession reports whether the device may have a session with a peer, or packets that wait for one.
func (m *Mesh) mayHaveSession(id GatewayID) bool {
	const limit = 4 * time.Minute // a session lasts three minutes, and the port reports only some of the packets
	return m.prober.UsedWithin(id, limit)
}

// openPort opens the UDP socket. If no port is configured, it prefers the port of the last run, which peers, NATs
// and firewalls still know.
func (m *Mesh) openPort(ctx context.Context) (*link.Port, error) {
	m.egress = egress.NewSender()
	m.egress.OneFlow = m.hooks.OneFlow
	cfg := link.Config{
		Mesh: m.self.Mesh,
		Own: link.OwnKeys{
			ID:        m.self.ID,
			Identity:  m.self.Certificate().Identity,
			Boot:      m.boot,
			Link:      m.self.Keys.Link,
			WireGuard: m.self.Keys.WireGuard,
			Agree:     m.hooks.Agree,
		},
		Port:         m.cfg.Port,
		ListenPacket: m.cfg.ListenPacket,
		Shared:       m.datapath.Kind == DatapathKernel,
		TLS:          true,
		Offload:      m.cfg.Offload,
		DSCP:         m.cfg.CopyDSCP,
		ECN:          m.cfg.Datapath != DatapathWireGuardGo && m.datapath.Kind != DatapathKernel,
		AES:          m.acceptsAES(),
		Egress:       m.egress,
		FewSockets:   m.cfg.Device != DeviceTUN,
		Files:        m.fds,
		Logger:       m.report.Log,
	}
	if m.cfg.Device == DeviceNetstack {
		cfg.Overloads = &m.overloads
	}
	if lastPort := m.registry.LastPort(); cfg.Port == 0 && lastPort != 0 {
		preferred := cfg
		preferred.Port = lastPort
		if port, err := link.Open(ctx, preferred); err == nil {
			return port, nil
		}
	}
	return link.Open(ctx, cfg)
}

// openHost opens the component that configures the addresses, routes and firewall of the host.
func (m *Mesh) openHost() (router.Host, error) {
	return m.platform.openHost(router.Config{
		Report:      m.report,
		Activity:    m.activity,
		Port:        m.port,
		LANs:        m.lans,
		Listener:    events{m},
		Map:         m.cfg.Map,
		Distance:    m.cfg.Routing.Distance,
		TUN:         m.cfg.Device == DeviceTUN,
		Interface:   m.cfg.Interface,
		KeepHost:    m.cfg.KeepHost,
		Unencrypted: m.cfg.Unencrypted,
		Adopt:       m.datapath.Adopted,
		Virtual:     m.cfg.ListenPacket != nil,
		LocalAddrs:  m.cfg.LocalAddrs,
		Dir:         stateDir(m.cfg.Store),
		Files:       m.fds,
	})
}

// openDevice opens the device. A TUN device forwards nothing until configured is closed, which happens when the
// peers and the ACL are in place.
func (m *Mesh) openDevice(configured <-chan struct{}) (wgdev.Device, error) {
	cfg := wgdev.Config{
		Kind:           m.cfg.Device,
		MTU:            m.cfg.MTU,
		Addresses:      []netip.Addr{m.self.Overlay},
		SocketMemory:   m.cfg.SocketMemory,
		Overloads:      &m.overloads,
		Bind:           m.port.Bind(),
		Egress:         m.egress,
		ShortBuffers:   true,
		Offload:        m.cfg.Offload,
		PrivateKey:     m.self.Keys.WireGuard,
		EndpointText:   m.port.EndpointText,
		UseWireGuardGo: m.cfg.Datapath == DatapathWireGuardGo,
		AES:            m.acceptsAES(),
		Control:        m.control,
		NoRoute:        m.unrouted.Report,
		Logger:         m.report.Log,
	}
	if m.cfg.Device == DeviceTUN {
		cfg.Name = m.cfg.Interface
		cfg.ControlSocket = true
		cfg.Files = m.fds
		cfg.Start = configured
	}
	if m.hooks.Device != nil {
		return m.hooks.Device(cfg)
	}
	return m.platform.openDevice(m, cfg)
}
