// Package measure answers questions about reachability, latency, loss and bandwidth: ping, the all-pairs matrix, and
// the surveys from which package planet makes a recording. Its results do not affect path selection.
//
// # Terms
//
//   - A probe is a datagram on that path, outside the WireGuard tunnel. The reply repeats the probe's random challenge.
//   - An echo request is an ICMP ping. Between gateways it passes through the tunnel, and is subject to the ACL.
//   - A survey makes all gateways measure their paths to the other sites at the same time. The result for one path is a
//     series. A recording, which is made of successive surveys, describes the WAN for a later emulation.
package measure

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/wanemu"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/reconcile"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Port is the part of link.Port that sends probes.
type Port interface {
	SendProbe(peer trust.GatewayID, to via.Path, challenge [16]byte, size int) error
	NeedMTU(trust.GatewayID)
}

// Prober is the part of path.Prober that knows the current paths.
type Prober interface {
	Path(trust.GatewayID) (path.Path, bool)
}

// ACL is the part of acl.Service that says which echo requests are allowed.
type ACL interface {
	Pingable(ctx context.Context, requester trust.GatewayID, hosts []netip.Addr) []netip.Addr
	Evaluate(context.Context, meshtypes.Flow) (meshtypes.Verdict, error)
}

// Config has the dependencies of a Service.
type Config struct {
	Self       *state.Identity
	Report     *telemetry.Reporter
	Registry   peers.Reader
	Peers      *peers.Table
	Port       Port
	Prober     Prober
	API        *peerapi.API
	Reconciler *reconcile.Reconciler
	ACL        ACL
	WANEmu     *wanemu.Service
	Stopped    <-chan struct{} // closed when the mesh has ended
	MTU        int             // of the device

	// Echo is ICMPEcho for a gateway with a TUN device. nil means that this gateway cannot send echo requests.
	Echo func(ctx context.Context, to netip.Addr) (time.Duration, error)
}

// Service measures on request; it has no background loop. Safe for concurrent use.
type Service struct {
	cfg Config

	echoes  atomic.Int32 // the pings in progress for OpHosts; each ping has a socket
	surveys atomic.Int32 // the OpMeasure requests in progress

	mu      sync.Mutex                // guards pending
	pending map[[16]byte]pendingProbe // the probes that wait for a reply, by challenge
}

// New returns a Service.
func New(cfg Config) *Service {
	if cfg.Echo == nil {
		cfg.Echo = func(context.Context, netip.Addr) (time.Duration, error) { return 0, errors.ErrUnsupported }
	}
	return &Service{cfg: cfg, pending: make(map[[16]byte]pendingProbe)}
}
