package overlay

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// entropy is anti-entropy: it compares the records of two gateways and brings both
// up to date (docs/protocol.md, section 4). It is what makes views equal in the end;
// gossip only makes it faster. It knows the registry alone.
type entropy struct {
	*board
	registry *registry
	newcomer chan struct{} // capacity 1: others should hear of a gateway at once

	dial    func(ctx context.Context, peer GatewayID) (net.Conn, error) // for one exchange
	answers func(GatewayID) bool                                        // whether a gateway answers probes
	knows   func(GatewayID) bool                                        // whether it may be sent anything

	mu    sync.Mutex // guards drawn; only the registry is asked under it
	drawn map[GatewayID]drawn
}

// drawn is how many records a peer was sent, less with time.
type drawn struct {
	records float64
	at      time.Time // when that was right
}

func newEntropy(g *registry) *entropy {
	return &entropy{board: g.board, registry: g, newcomer: make(chan struct{}, 1), drawn: make(map[GatewayID]drawn)}
}

// reconcile opens an exchange with peer and runs it to its end.
func (e *entropy) reconcile(ctx context.Context, peer GatewayID) error {
	_, err := e.exchangeWith(ctx, peer)
	return err
}

// exchangeWith also says whose records the peer lacked.
func (e *entropy) exchangeWith(ctx context.Context, peer GatewayID) ([]GatewayID, error) {
	conn, err := e.dial(ctx, peer)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	x := e.newExchange(peer, conn)
	if err := x.open(); err != nil {
		return nil, fmt.Errorf("anti-entropy with %s: %w", peer.Short(), err)
	}
	e.count("entropy.exchanges")
	return x.wanted, nil
}

// deliver returns when peer has the newest record of this gateway. An exchange ends when the
// record is sent, and a record may wait there for a second: only the next exchange tells.
func (e *entropy) deliver(ctx context.Context, peer GatewayID) error {
	for try := range time.Duration(5) {
		wanted, err := e.exchangeWith(ctx, peer)
		if err != nil || !slices.Contains(wanted, e.registry.self.id) {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(try * 250 * time.Millisecond):
		}
	}
	return fmt.Errorf("%s does not take the record of this gateway", peer.Short())
}

// serve answers an exchange that peer opened.
func (e *entropy) serve(peer GatewayID, conn net.Conn) {
	if err := e.newExchange(peer, conn).answer(); err != nil {
		e.count("entropy.failed")
		e.log.Debug("anti-entropy ended early", "peer", peer.Short(), "err", err)
	}
}

// Of the records that a gateway has, a peer gets all of them twice and
// drawnAtOnce more at once, and all again every drawnAgain. An honest peer needs each
// once; one that claims to have none would otherwise get megabytes a second
// from everybody.
const (
	drawnAtOnce = 64
	drawnAgain  = 30 * time.Second
)

// allowance says how many of n records a peer may be sent now, and notes that
// it is sent them. The others have their turn in a later exchange.
func (e *entropy) allowance(id GatewayID, n int) int {
	if !e.knows(id) {
		return 0
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	d, now, all := e.drawn[id], time.Now(), e.registry.book.Len()
	d.records = max(0, d.records-float64(all)*now.Sub(d.at).Seconds()/drawnAgain.Seconds())
	d.at = now
	n = max(0, min(n, 2*all+drawnAtOnce-int(d.records)))
	d.records += float64(n)
	e.drawn[id] = d
	return n
}

// forget is told of gateways that are known no longer.
func (e *entropy) forget(id GatewayID) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.drawn, id)
}

// entropyLoops is how many exchanges one gateway opens at a time: where packets
// get lost, one that brings the records of a large mesh can take seconds longer
// than another.
const entropyLoops = 2

// entropyInterval is the mean time between two exchanges that a loop opens.
// Gossip spreads changes in seconds; this bounds how long one that gossip lost
// stays lost, at about one summary of 100 bytes per interval.
const entropyInterval = entropyLoops * 5 * time.Second

// run runs the loops.
func (e *entropy) run(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	for range entropyLoops {
		group.Go(func() error { return e.loop(ctx) })
	}
	return group.Wait()
}

// loop opens exchanges with partners drawn from stored records, for
// ever, whatever memberlist believes.
func (e *entropy) loop(ctx context.Context) error {
	var partners []GatewayID
	keep := func(left int) int { // the partner, or draws another
		if left > 0 && len(partners) == 1 && e.answers(partners[0]) {
			return left
		}
		partners, left = e.partners(1), min(e.registry.book.Len()/partnerShare, partnerMost)
		return left/2 + rand.N(left+1)
	}
	for left := 0; ; left-- {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(e.pause()):
			left = keep(left)
		case <-e.newcomer:
			if sleep(ctx, e.registry.paced(newcomerPause)); e.registry.large() {
				left = keep(left)
			} else {
				partners, left = e.partners(newcomerPartners), 0
			}
		}
		for _, peer := range partners {
			before := e.registry.book.Len()
			if err := e.reconcile(ctx, peer); err != nil && ctx.Err() == nil {
				left = 0
				e.count("entropy.failed")
				e.log.Debug("anti-entropy did not succeed", "peer", peer.Short(), "err", err)
			}
			if e.registry.large() && e.registry.book.Len() > before { // more may be coming
				wake(e.newcomer)
			}
		}
	}
}

// pause is the time until the next exchange of a loop. In the largest meshes it is twice as long,
// which the connection to the partner outlasts.
func (e *entropy) pause() time.Duration {
	mean := min(e.registry.paced(entropyInterval), 2*entropyInterval)
	return mean/2 + rand.N(mean)
}

// A new partner costs a handshake, many times as much as an exchange that finds nothing; in a
// small mesh there is mostly a connection already. So a partner stays for one exchange for each
// partnerShare gateways, and for partnerMost at most: it may be one that keeps news back.
const (
	partnerShare = 10
	partnerMost  = 18
)

// newcomerPartners is with how many gateways records are exchanged at once when
// a gateway introduced itself or was reached for the first time: gossip needs
// some rounds, and the newcomer's first probes would find nobody who knows it.
const newcomerPartners = 3

// newcomerPause lets many newcomers share a round.
const newcomerPause = 100 * time.Millisecond

// partners draws up to n of the stored gateways that answer probes.
func (e *entropy) partners(n int) []GatewayID {
	return e.registry.book.Draw(n, e.answers)
}
