package introduce

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
)

// A peer may answer this gateway's probes and yet have no path to this gateway: a symmetric NAT maps this gateway to an
// address that the peer does not know, or the peer gave up during a one-way outage. Only a new introduction repairs that.
// The introduction comes from the NAT's address, and its handshake validates that source. A probe could be a replay, and
// therefore moves no path (docs/dev/protocol.md, section 3).

const (
	// oneWayInterval is the mean interval of the search for peers that send no probes.
	oneWayInterval = 2 * time.Second
	// oneWayAfter is how long a path works before the peer's own probes must have arrived.
	oneWayAfter = 3 * time.Second
	// The backoff between introductions to one such peer.
	minOneWayPause = 5 * time.Second
	maxOneWayPause = time.Minute
	// probeGrace is how late a peer's probe may be. A peer repeats a lost probe within that time.
	probeGrace = 5 * time.Second
	// slowGrace is added for a slow peer, which probes less often and waits longer for its replies.
	slowGrace = 45 * time.Second
)

// backoff schedules the introductions to one peer that sends no probes.
type backoff struct {
	due   time.Time     // time of the next introduction
	pause time.Duration // the pause after that introduction
}

// RunOneWay introduces this gateway again to peers that answer its probes but send none (NAT traversal).
func (i *Introducer) RunOneWay(ctx context.Context) error {
	for i.cfg.Activity.Sleep(ctx, i.cfg.Activity.Poll(oneWayInterval/2+rand.N(oneWayInterval))) {
		// The introductions are concurrent, because after a mass start behind a NAT all peers may need one.
		dialAll(ctx, i.oneWayDue(time.Now()), i.reintroduce)
		if len(i.oneWay) > 0 {
			i.cfg.Activity.Note() // On an idle gateway, Activity.Sleep would extend the pause.
		}
	}
	return nil
}

// oneWayDue returns the paths that are due for an introduction, and advances their backoff.
func (i *Introducer) oneWayDue(now time.Time) (out []via.Path) {
	slack := i.cfg.Control.Slack()
	for _, r := range i.cfg.Registry.All() {
		overdue := now.Sub(i.cfg.Port.LastProbed(r.ID).Add(i.cfg.Prober.Interval(r.ID) + probeGrace + slack))
		var to path.Path
		if overdue >= 0 {
			to, _ = i.cfg.Prober.Path(r.ID) // Without a path, Alive is false.
		}
		isOneWay := to.Alive && (!to.Slow || overdue >= slowGrace)
		switch next := i.oneWay[r.ID]; {
		case !isOneWay: // The peer sends probes, or is down altogether.
			delete(i.oneWay, r.ID)
		case next == nil: // The path may be new, so the peer's probes get time to arrive.
			i.oneWay[r.ID] = &backoff{due: now.Add(oneWayAfter), pause: minOneWayPause}
		case !next.due.After(now) && i.cfg.Control.Allow(budget.Background, budget.Connection):
			next.due = now.Add(next.pause)
			next.pause = min(2*next.pause, maxOneWayPause)
			out = append(out, to.Via)
		}
	}
	return out
}

func (i *Introducer) reintroduce(ctx context.Context, to via.Path) {
	i.cfg.Report.Count("introduction.knocks")
	_, _ = i.dial(ctx, to) // dial counts a failure
}
