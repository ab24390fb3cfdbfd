package enrol

import (
	"cmp"
	"context"
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/stream"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/tlstunnel"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// The joining machine cannot know which seeds it can reach, and most may be private addresses of the other site.
// So it tries them concurrently, as Happy Eyeballs does.
const (
	seedStagger = 500 * time.Millisecond // the head start of each seed over the next
	seedTimeout = 5 * time.Second        // for one seed
	roundPause  = 500 * time.Millisecond // between two rounds over all seeds, on average
)

// Members behind NATs cannot be called, but they keep calling the address of a gateway that they have lost. So the joining
// machine also sends its request to each gateway that introduces itself. maxCallers of them can wait for their turn.
const maxCallers = 4

// request opens a temporary port, sends the join request to the ticket's seeds, and returns the issuer's reply.
// The request travels over QUIC (package stream), on top of a UDP port or of a TLS tunnel to a seed (package link).
func request(ctx context.Context, t *trust.Ticket, identity ed25519.PrivateKey, opts meshtypes.JoinOptions) (*trust.EnrolReply, error) {
	port, err := link.Open(ctx, link.Config{
		Mesh:         t.Root.ID(),
		Own:          link.OwnKeys{}, // The machine is no member yet.
		Port:         opts.Port,
		ListenPacket: opts.ListenPacket,
		TLS:          true,
		FewSockets:   true,
		Logger:       opts.Logger,
	})
	if err != nil {
		return nil, err
	}
	callers := make(chan via.Path, maxCallers)
	streams, err := stream.New(stream.Config{
		Conn:      port.StreamConn(),
		Identity:  identity,
		Logger:    opts.Logger,
		Introduce: func() []byte { return nil }, // never sent, because Verify refuses all
		Verify: func(_ trust.IdentityKey, _ []byte, from via.Path) (trust.GatewayID, error) {
			select {
			case callers <- from:
			default: // the gateway will call again
			}
			return trust.GatewayID{}, errors.New("this machine is no member yet")
		},
	})
	if err != nil {
		return nil, errors.Join(err, port.Close())
	}
	running, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	// The errors of both loops are ignored, because the join depends only on whether a seed answers.
	wg.Go(func() { _ = port.Run(running) })
	wg.Go(func() { _ = streams.Run(running) })
	defer func() {
		stop()
		wg.Wait()
		_ = port.Close()
	}()
	lookup, cancel := context.WithTimeout(ctx, seedTimeout)
	usesHostNetwork := opts.ListenPacket == nil
	paths := discovery.JoinPaths(lookup, t.Seeds, usesHostNetwork, port.TLSPath) // also TLS: a firewall may block UDP
	cancel()
	reply, err := askSeeds(ctx, streams, t, identity, paths, callers, port.ProxyError)
	if proxyErr := port.ProxyError(); err != nil && proxyErr != nil {
		err = fmt.Errorf("%w; %w", err, proxyErr)
	}
	return reply, err
}

// askSeeds sends the encrypted request on all paths, in rounds, and to all callers, until a path brings a reply or ctx ends.
// [Server.Handle] is the other end.
// An invalid HTTPS_PROXY ends the attempt after one round, in which UDP and a direct TLS connection may still succeed.
func askSeeds(
	ctx context.Context, streams *stream.Transport, t *trust.Ticket, identity ed25519.PrivateKey,
	paths []via.Path, callers <-chan via.Path, proxyErr func() error,
) (*trust.EnrolReply, error) {
	// The issuer encrypts its reply to this key, so a seed that forwards the reply cannot read it.
	replyKey, err := ecdh.X25519().GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	sealed, err := trust.SealRequest(t, identity, replyKey)
	if err != nil {
		return nil, err
	}
	ask := func(ctx context.Context, seed via.Path) (*trust.EnrolReply, error) {
		ctx, cancel := context.WithTimeout(ctx, seedTimeout)
		defer cancel()
		answer, err := streams.Enrol(ctx, seed, sealed)
		if err != nil {
			return nil, err // it names the seed
		}
		reply, err := trust.OpenReply(t.Root.ID(), replyKey, sealed, answer)
		if err != nil {
			return nil, fmt.Errorf("%v sent %w: %w", seed, errForeignReply, err)
		}
		return reply, nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ofCaller := make(chan *trust.EnrolReply, 1)
	go func() { // ends with ctx
		ofCaller <- askCallers(ctx, callers, ask)
		cancel()
	}()
	reply, err := askInRounds(ctx, t, paths, ask, proxyErr)
	cancel()
	if reply = cmp.Or(reply, <-ofCaller); reply != nil {
		return reply, nil
	}
	return nil, err
}

// askFunc sends the join request along a path, and returns the issuer's reply.
type askFunc func(context.Context, via.Path) (*trust.EnrolReply, error)

// askCallers returns the first reply that comes through a caller, or nil when ctx ends.
func askCallers(ctx context.Context, callers <-chan via.Path, ask askFunc) *trust.EnrolReply {
	for {
		select {
		case <-ctx.Done():
			return nil
		case from := <-callers:
			if reply, err := ask(ctx, from); err == nil {
				return reply
			}
		}
	}
}

func askInRounds(ctx context.Context, t *trust.Ticket, paths []via.Path, ask askFunc, proxyErr func() error) (*trust.EnrolReply, error) {
	var failure error
	for {
		reply, err := firstReply(ctx, paths, ask)
		if err == nil {
			return reply, nil
		}
		failure = errorToReport(failure, err)
		if errors.Is(proxyErr(), tlstunnel.ErrInvalidProxy) {
			return nil, noAnswerError(t, failure)
		}
		if !loop.Sleep(ctx, roundPause/2+mathrand.N(roundPause)) {
			return nil, noAnswerError(t, failure)
		}
	}
}

var errForeignReply = errors.New("a reply that is not from the issuer")

// errorToReport returns the later of two errors, unless the earlier error is about a wrong reply. Most seeds of a ticket may be
// unreachable, and their timeouts must not hide the seed that has answered.
func errorToReport(earlier, later error) error {
	if errors.Is(earlier, errForeignReply) {
		return earlier
	}
	return later
}

// noAnswerError returns the error of a join that no seed has answered, with advice for the operator. last is the last seed's error.
func noAnswerError(t *trust.Ticket, last error) error {
	// Every error of a quic-go connection matches net.ErrClosed, from which a caller would conclude that its own gateway
	// is closed. Only the text of such an error is kept.
	if errors.Is(last, net.ErrClosed) {
		last = errors.New(last.Error())
	}
	if discovery.AllPrivate(t.Seeds) {
		last = fmt.Errorf("%w; all these addresses are private, so if the issuer is behind a NAT, "+
			`add its public endpoint to "seeds" of meshd.yaml, or to Config.Overlay.Seeds of a Go program`, last)
	}
	if t.Ephemeral && t.Reusable() {
		last = fmt.Errorf("%w; if the issuer that made the ticket is down, start it, "+
			"because other issuers answer only after they have received the ticket from it", last)
	}
	return fmt.Errorf("no answer from %v: %w: %w", t.Seeds, peers.ErrNoPath, last)
}

// firstReply asks all seeds with staggered starts, and returns the first reply, or the error that errorToReport chooses.
func firstReply(ctx context.Context, seeds []via.Path, ask askFunc) (*trust.EnrolReply, error) {
	type result struct {
		reply *trust.EnrolReply
		err   error
	}
	results := make(chan result, len(seeds))
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for i, seed := range seeds {
		asking.Go(func() {
			if !loop.Sleep(ctx, time.Duration(i)*seedStagger) {
				results <- result{err: ctx.Err()}
				return
			}
			reply, err := ask(ctx, seed)
			results <- result{reply, err}
		})
	}
	last := errors.New("the ticket names no address")
	for range seeds {
		r := <-results
		if r.err == nil {
			return r.reply, nil
		}
		last = errorToReport(last, r.err)
	}
	return nil, last
}
