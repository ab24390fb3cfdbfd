package overlay

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

// A gateway may be unable to find another that finds it: a NAT gives the other
// a new address towards each gateway, or a cut in one direction made it give up.
// Nobody can tell it but the other, by a new introduction: that carries the
// address which the NAT made up, and its source is proven (docs/protocol.md,
// section 3; an incoming probe alone may be a replay and moves nothing).

const (
	// knockInterval is the time between looks for peers that do not ask.
	knockInterval = 2 * time.Second
	// knockAfter is how long a path works before its other end must have asked:
	// its own probes have been on their way for longer.
	knockAfter = 3 * time.Second
	// firstKnockPause and lastKnockPause are between knocks at one peer.
	firstKnockPause = 5 * time.Second
	lastKnockPause  = time.Minute
	// askedGrace is by how much a peer may ask later than it should: a probe that
	// was lost is repeated within it.
	askedGrace = 5 * time.Second
)

// knock is when to knock at a peer next.
type knock struct {
	due   time.Time
	pause time.Duration
}

// knocker introduces this gateway to peers that it reaches and that do not ask for it.
type knocker struct {
	*board
	registry *registry
	prober   interface {
		Path(GatewayID) (path.Path, bool)
		Interval(GatewayID) time.Duration
	}
	asked func(GatewayID) time.Time // when a peer last sent a probe
	dial  func(ctx context.Context, to via.Way) (GatewayID, error)

	knocks map[GatewayID]*knock // of run alone
}

func (k *knocker) run(ctx context.Context) error {
	k.knocks = make(map[GatewayID]*knock)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(k.registry.paced(knockInterval/2 + rand.N(knockInterval))):
		}
		// After a mass start behind a NAT all others may be deaf, and none should wait for its turn.
		introduceEach(ctx, k.deaf(time.Now()), k.knock)
	}
}

// deaf returns where to knock now, and plans the next knock of each.
func (k *knocker) deaf(now time.Time) []via.Way {
	var out []via.Way
	for _, r := range k.registry.book.All() {
		var to path.Path
		if now.Sub(k.asked(r.ID)) >= k.prober.Interval(r.ID)+askedGrace {
			to, _ = k.prober.Path(r.ID)
		}
		if !to.Alive {
			delete(k.knocks, r.ID)
			continue
		}
		next := k.knocks[r.ID]
		switch {
		case next == nil:
			k.knocks[r.ID] = &knock{due: now.Add(knockAfter), pause: firstKnockPause}
		case !next.due.After(now):
			next.due, next.pause = now.Add(next.pause), min(2*next.pause, lastKnockPause)
			out = append(out, to.Way)
		}
	}
	return out
}

func (k *knocker) knock(ctx context.Context, way via.Way) {
	ctx, cancel := context.WithTimeout(ctx, introduceTimeout)
	defer cancel()
	k.count("introduction.knocks")
	if _, err := k.dial(ctx, way); err != nil {
		k.count("introduction.failed")
		k.log.Debug("knock not answered", "endpoint", way, "err", err)
	}
}
