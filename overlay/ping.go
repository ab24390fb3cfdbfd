package overlay

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/link"
	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

// PingResult is the answer to one Ping.
type PingResult struct {
	Gateway string         `json:"gateway"`
	Site    string         `json:"site"`
	Path    netip.AddrPort `json:"path"`              // underlay address in use
	Relayed bool           `json:"relayed,omitempty"` // through another gateway, which is at Path
	PathRTT time.Duration  `json:"pathRttNanos"`      // of a probe on that path
	RTT     time.Duration  `json:"rttNanos,omitempty"`
	// Via says what RTT measured: "data" is an echo through the device and
	// WireGuard, "probe" means that this host cannot send one and RTT is PathRTT.
	Via string `json:"via"`
}

func (p *pings) ping(ctx context.Context, id GatewayID) (PingResult, error) {
	r, ok := p.registry.book.Get(id)
	if !ok {
		return PingResult{}, ErrUnknownGateway
	}
	c := r.Chain.Certificate
	out := PingResult{Gateway: c.Gateway, Site: c.Site}
	if id == p.self.id {
		return out, fmt.Errorf("%s is this gateway", c.Gateway)
	}
	rtt, err := p.probe(ctx, id)
	if err != nil {
		return out, fmt.Errorf("ping %s: %w: %w", c.Gateway, ErrNoPath, err)
	}
	proven, ok := p.path(id)
	if !ok {
		return out, fmt.Errorf("ping %s: %w", c.Gateway, ErrNoPath)
	}
	out.Path, out.Relayed, out.PathRTT, out.RTT, out.Via = p.shown(proven), proven.Relay != (GatewayID{}), rtt, rtt, "probe"
	data, err := p.echo(ctx, r.Overlay)
	switch {
	case err == nil:
		out.RTT, out.Via = data, "data"
	case errors.Is(err, errors.ErrUnsupported):
	default:
		return out, fmt.Errorf("ping %s: the path answers, the data path does not: %w", c.Gateway, err)
	}
	return out, nil
}

// pings measure round trips: by probes of their own on the path in use, and by echoes
// through the device.
type pings struct {
	self     *self
	registry *registry
	path     func(GatewayID) (path.Path, bool)
	shown    func(path.Path) netip.AddrPort
	send     func(peer GatewayID, to via.Way, challenge [16]byte, size int) error
	echo     func(ctx context.Context, to netip.Addr) (time.Duration, error)
	stopped  <-chan struct{}

	mu   sync.Mutex           // guards open
	open map[[16]byte]pending // probes that were sent and did not come back
}

type pending struct {
	peer     GatewayID
	answered chan time.Time
}

// answered reports whether a reply belongs to one of ours.
func (p *pings) answered(peer GatewayID, challenge [16]byte) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	o, ok := p.open[challenge]
	if !ok || o.peer != peer {
		return false
	}
	delete(p.open, challenge)
	o.answered <- time.Now()
	return true
}

// expect tells when a challenge is answered, until forget.
func (p *pings) expect(id GatewayID, challenge [16]byte) <-chan time.Time {
	o := pending{peer: id, answered: make(chan time.Time, 1)}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.open[challenge] = o
	return o.answered
}

func (p *pings) forget(challenge [16]byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.open, challenge)
}

// probe measures one round trip on the path in use.
func (p *pings) probe(ctx context.Context, id GatewayID) (time.Duration, error) {
	proven, ok := p.path(id)
	if !ok {
		return 0, ErrNoPath
	}
	var challenge [16]byte
	if _, err := rand.Read(challenge[:]); err != nil {
		return 0, err
	}
	answered := p.expect(id, challenge)
	defer p.forget(challenge)
	sent := time.Now()
	if err := p.send(id, proven.Way, challenge, link.ProbeSize); err != nil {
		return 0, err
	}
	select {
	case at := <-answered:
		return at.Sub(sent), nil
	case <-ctx.Done():
		return 0, ctx.Err()
	case <-p.stopped:
		return 0, ErrClosed
	}
}
