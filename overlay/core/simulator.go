package core

import (
	"context"
	"net"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// settle lets a simulation finish a handshake before the next packet is sent. Outside a simulation it does nothing.
func (m *Mesh) settle() {
	if m.hooks.Settle != nil {
		m.hooks.Settle()
	}
}

// simulatorView implements simhook.Inside, through which the simulator inspects and manipulates a mesh.
type simulatorView struct{ m *Mesh }

func (i simulatorView) ID() GatewayID             { return i.m.self.ID }
func (i simulatorView) Records() []*record.Record { return i.m.registry.All() }
func (i simulatorView) Summary() [32]byte         { return i.m.registry.Contents().Summary() }
func (i simulatorView) Device() wgdev.Device      { return i.m.device }
func (i simulatorView) Desired() engine.Desired   { return i.m.reconciler.Desired() }
func (i simulatorView) SendGossip(peer GatewayID, b []byte) error {
	return i.m.port.SendGossip(peer, b)
}

func (i simulatorView) Answers(peer GatewayID) bool {
	p, ok := i.m.prober.Path(peer)
	return ok && p.Alive
}

func (i simulatorView) ProbeAfresh(peer GatewayID) { i.m.prober.ProbeAfresh(peer) }

func (i simulatorView) Crash(cause error) {
	if stack := i.m.device.Netstack(); stack != nil {
		stack.EndSockets()
	}
	i.m.markStopped(cause)
}

func (i simulatorView) OpenStream(ctx context.Context, peer GatewayID, kind byte) (net.Conn, error) {
	return i.m.streams.OpenStream(ctx, peer, kind)
}

func (i simulatorView) Sign(change func(*record.Record)) ([]byte, error) {
	r := i.m.publisher.Draft()
	r.Sequence = i.m.publisher.Own().Sequence
	change(&r)
	return r.Sign(i.m.self.Mesh, i.m.self.Keys.Identity)
}
