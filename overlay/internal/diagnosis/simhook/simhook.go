// Package simhook has the hooks through which simulations reach into a mesh: its device, its memberlist
// traffic and its decisions. The hooks travel in the context that overlay.Open gets, so that they are not part
// of the public configuration. Production programs never set any.
//
// A mesh here is one running gateway. A record is the signed description of itself that each gateway gossips through
// memberlist. The desired state is the set of peers and routes that a gateway derives from the records.
package simhook

import (
	"context"
	"crypto/ecdh"
	"net"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// TimeSlot is the resolution of the time at which a program's packet is sent in a repeatable run. The scheduler can delay
// a packet by microseconds, as when a TCP segment finds its socket locked. Such a delay must change neither whether the
// packet arrives nor when it arrives.
const TimeSlot = 100 * time.Microsecond

// Hooks are called by the goroutines of a mesh, several at a time. A hook must be quick, and must not call the mesh.
// Each hook may be nil.
type Hooks struct {
	// Device opens the WireGuard device; nil means wgdev.Open.
	Device func(wgdev.Config) (wgdev.Device, error)
	// GossipIn returns what memberlist gets in place of a packet that a peer sent.
	GossipIn func(peer trust.GatewayID, b []byte) [][]byte
	// GossipOut returns what goes to a peer in place of a packet of memberlist.
	GossipOut func(peer trust.GatewayID, b []byte) [][]byte
	// Accepted is called whenever a record of another gateway becomes the current record of that gateway.
	Accepted func(*record.Record)
	// Applied is called for every desired state that was applied.
	Applied func(engine.Desired)
	// Reachable is called when a peer starts or stops answering probes.
	Reachable func(peer trust.GatewayID, alive bool)
	// Records and Agree spare the gateways of a large simulation the public-key work that grows with the square of their
	// number. Records is a cache of verified records that the gateways share, and Agree replaces the ECDH key agreement.
	Records *record.Memo
	Agree   func(*ecdh.PrivateKey, *ecdh.PublicKey) ([]byte, error)
	// Shuffle orders the addresses of a name for a lookup that began at some time; nil means rand.Shuffle.
	Shuffle func(began time.Time, n int, swap func(i, j int))
	// OutsideResolver stands for the DNS servers that a host reaches without the mesh.
	OutsideResolver func(ctx context.Context, host string) ([]netip.Addr, error)
	// Debounce is reconcile.Config.Debounce.
	Debounce time.Duration
	// Settle is called between the steps that follow the restart of a peer, and may wait for the packets of the last step.
	Settle func()
	// Resolved is called when a dial has resolved its addresses. waited is how long the dial has waited, and limit is how
	// long it may wait. The hook may delay the dial.
	Resolved func(waited, limit time.Duration)
	// NoPresharedKeys turns the exchange of preshared keys off, so that two peers never replace a session at the same instant.
	NoPresharedKeys bool
	// OneFlow puts all packets for a peer into one flow queue; see egress.Sender.OneFlow.
	OneFlow bool
	// Opened receives the internal state of the mesh before any part of the mesh runs.
	Opened func(Inside)
}

// Inside exposes the internal state of a mesh. Its methods are safe for concurrent use.
type Inside interface {
	// ID returns the ID of this gateway.
	ID() trust.GatewayID
	// Records returns the current records, including this gateway's, ascending by ID.
	Records() []*record.Record
	// Summary is equal for two meshes exactly if their Records are.
	Summary() [32]byte
	// Desired is the state that was put into effect last.
	Desired() engine.Desired
	// Answers reports whether a peer answers probes.
	Answers(peer trust.GatewayID) bool
	// ProbeAfresh is path.Prober.ProbeAfresh.
	ProbeAfresh(peer trust.GatewayID)
	// Crash makes all sockets fail and Wait return cause, at this instant. The caller must still close the mesh.
	Crash(cause error)
	// Device is the WireGuard device.
	Device() wgdev.Device
	// SendGossip sends a packet as memberlist would.
	SendGossip(peer trust.GatewayID, b []byte) error
	// OpenStream opens a stream of a type to a peer.
	OpenStream(ctx context.Context, peer trust.GatewayID, kind byte) (net.Conn, error)
	// Sign applies change to this gateway's record and returns the signed result, without accepting or gossiping it. The
	// caller manages sequence numbers.
	Sign(change func(*record.Record)) ([]byte, error)
}

type key struct{}

// NewContext returns a context that carries hooks to Open.
func NewContext(ctx context.Context, h *Hooks) context.Context {
	return context.WithValue(ctx, key{}, h)
}

// FromContext returns the hooks of ctx, or empty Hooks if ctx has none.
func FromContext(ctx context.Context) *Hooks {
	if h, ok := ctx.Value(key{}).(*Hooks); ok {
		return h
	}
	return &Hooks{}
}
