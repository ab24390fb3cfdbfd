package overlay

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/via"
	"golang.org/x/sync/errgroup"
)

// Pauses between introductions to gateways that do not answer: one QUIC flight
// of 1,200 bytes each. The first is short, because gateways of a mesh are often
// started together.
const (
	firstIntroducePause = time.Second
	lastIntroducePause  = time.Minute
)

// introduceTimeout bounds one introduction: three round trips with two lost
// packets on a path of 500 ms.
const introduceTimeout = 8 * time.Second

// introduceMany bounds how many introductions of one kind are under way at
// once: one QUIC handshake each.
const introduceMany = 32

// introduceStored is to how many stored gateways that do not answer this one
// introduces itself at a time. Probes reach the others and tell them that it
// started; who does not know it yet hears of it from those few. To introduce
// itself to all 199 others cost a mesh 18 MB (docs/decisions/0004-path-probes.md).
const introduceStored = 4

// introducer finds those who are not reached, and makes itself known to them: it
// introduces this gateway to seeds and stored gateways, and takes in what others say
// of themselves. It asks the roster who is missing, and tells it and the registry
// who came.
type introducer struct {
	*board
	self     *self
	registry *registry
	roster   *roster
	boot     trust.BootID

	own    func() *record.Record                                    // the record of this gateway
	seeds  func() []netip.AddrPort                                  // that a person or a ticket named, without this gateway itself
	ways   func([]netip.AddrPort) []netip.AddrPort                  // to addresses, as far as packets may go there
	dial   func(ctx context.Context, to via.Way) (GatewayID, error) // which introduces both sides to each other
	seeded <-chan struct{}                                          // seeds are elsewhere

	answered func(context.Context, GatewayID) // a gateway that was not reached is
	started  func()                           // a gateway is here that others may not know yet
}

// run introduces this gateway to all seeds and some stored gateways at once, then
// again to seeds and others of those that do not answer, less and less often. When
// the name of a seed leads elsewhere, it begins anew.
func (i *introducer) run(ctx context.Context) error {
	var rounds errgroup.Group
	rounds.SetLimit(2)                   // new seeds do not wait for those that are silent
	defer func() { _ = rounds.Wait() }() // no function has an error
	for wait := firstIntroducePause; ; wait = min(2*wait, lastIntroducePause) {
		over := make(chan struct{})
		rounds.Go(func() error { // ends with ctx
			defer close(over)
			introduceEach(ctx, directly(i.missing()), i.introduce)
			return nil
		})
		select {
		case <-over:
		case <-i.seeded:
			wait = firstIntroducePause / 2
			continue
		}
		select {
		case <-ctx.Done():
			return nil
		case <-i.seeded:
			wait = firstIntroducePause / 2
		case <-time.After(wait/2 + rand.N(wait)):
		}
	}
}

// introduceEach calls introduce for all ways and waits for the last.
func introduceEach(ctx context.Context, ways []via.Way, introduce func(context.Context, via.Way)) {
	var g errgroup.Group
	g.SetLimit(introduceMany)
	for _, way := range ways {
		g.Go(func() error {
			if ctx.Err() == nil {
				introduce(ctx, way)
			}
			return nil
		})
	}
	_ = g.Wait() // no function has an error
}

// introduce dials along a way; when somebody answers, both sides know each other.
func (i *introducer) introduce(ctx context.Context, way via.Way) {
	dial, cancel := context.WithTimeout(ctx, introduceTimeout)
	defer cancel()
	id, err := i.dial(dial, way)
	if err != nil {
		i.count("introduction.failed")
		i.log.Debug("introduction not answered", "endpoint", way, "err", err)
		return
	}
	i.log.Debug("introduced", "peer", id.Short(), "endpoint", way)
	i.answered(ctx, id)
}

// missing returns the seeds, and where some stored gateways were proven last,
// without those that answer probes.
func (i *introducer) missing() []netip.AddrPort {
	answering, silent := i.roster.lastSeen()
	out := draw(silent, introduceStored)
	for _, addr := range i.seeds() {
		if !answering[addr] && !slices.Contains(out, addr) {
			out = append(out, addr)
		}
	}
	return i.ways(out)
}

// greeting is what this gateway says of itself.
func (i *introducer) greeting() []byte {
	own := i.own()
	b, err := trust.Introduction{
		Record:      own.Raw,
		Boot:        i.boot,
		Epochs:      i.self.root.Epochs(),
		Revocations: i.registry.revocations.Raw(),
	}.Encode()
	if err != nil {
		// Too many revocations for one message: anti-entropy brings them.
		i.count("introduction.too-long")
		b, _ = trust.Introduction{Record: own.Raw, Boot: i.boot, Epochs: i.self.root.Epochs()}.Encode()
	}
	return b
}

// greeted takes what the other side of a connection says of itself, whose identity
// TLS has proven. An error closes the connection.
func (i *introducer) greeted(identity trust.IdentityKey, b []byte, from via.Way) (GatewayID, error) {
	intro, err := trust.DecodeIntroduction(b)
	if err != nil {
		i.count("introduction.format")
		return GatewayID{}, err
	}
	if err := i.registry.mergeRevocations(slices.Concat(intro.Epochs, intro.Revocations)); err != nil {
		i.count("introduction.revocations")
		return GatewayID{}, err
	}
	// Verified in full even if the book has a newer one: this is who speaks.
	r, err := i.registry.book.Verify(intro.Record, i.self.now())
	if err != nil {
		i.count("introduction.record")
		i.refused("", "introduction from %v: %v", from.Host(), err)
		return GatewayID{}, err
	}
	if r.Chain.Certificate.Identity != identity {
		i.count("introduction.identity")
		i.refused(r.Chain.Certificate.Gateway, "somebody at %v poses as it", from.Host())
		return GatewayID{}, errors.New("introduction with the record of another identity")
	}
	if i.registry.revocations.Revoked(r.Chain) {
		i.count("introduction.revoked")
		i.refused(r.Chain.Certificate.Gateway, "it was removed, and came back from %v", from.Host())
		return GatewayID{}, trust.ErrRevoked
	}
	if r.ID == i.self.id {
		i.count("introduction.self")
		return GatewayID{}, errors.New("introduction of ourselves")
	}
	if err := i.registry.offerVerified(r, "introduction"); err != nil {
		return GatewayID{}, err
	}
	if i.roster.bootSeen(r.ID, intro.Boot) {
		i.started()
	}
	i.roster.cameFrom(r.ID, from)
	return r.ID, nil
}
