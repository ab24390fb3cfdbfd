package reconcile

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// A pass visits all gateways, so the pause between passes grows with the mesh. That bounds the CPU time while changes
// keep coming, as when a whole mesh starts. The first change after a quiet period is applied at once.
const (
	pausePerGateway = time.Millisecond
	burstPause      = 250 * time.Millisecond
	burstPasses     = 6 // passes in a row whose pause is cut to burstPause
	maxPause        = 3 * time.Second
	// The slack of a slow gateway counts once for each slackGateways gateways, and at most maxSlackFactor times.
	slackGateways  = 50
	maxSlackFactor = 4
	// The pause is at least restFactor times the duration of the last pass, up to maxRest.
	restFactor = 2
	maxRest    = 8 * time.Second
)

// The loss of an unused path may wait for a pass. When a large mesh is partitioned, such paths time out one by one for minutes.
const (
	deferralPerGateway = 50 * time.Millisecond
	maxDeferral        = 10 * time.Second
)

// deferral returns how long a change of TriggerLater waits in a mesh of some gateways.
func deferral(gateways int) time.Duration {
	return loop.PerGateway(gateways, deferralPerGateway, 0, maxDeferral)
}

// pace is the rate limit of passes.
type pace struct {
	urgent   loop.Trigger  // fired by Expedite; cuts the pause short
	limit    *rate.Limiter // has a token for each pass whose pause may be cut to burstPause
	deferred atomic.Bool   // TriggerLater was called since the last pass
	later    loop.Trigger  // fired when deferred becomes true
}

func newPace() *pace {
	return &pace{urgent: loop.NewTrigger(), limit: rate.NewLimiter(rate.Inf, burstPasses), later: loop.NewTrigger()}
}

// wait pauses after a pass, for a time that depends on the number of gateways in the mesh. Up to 250 gateways, the pause is
// pausePerGateway for each gateway. In a larger mesh, the pause grows with the square of the size, up to maxPause.
// A token bucket then lets burstPasses passes in a row wait only for burstPause. A slow gateway adds its slack, or a multiple of
// the time that the pass took, and so applies more changes in each pass. Expedite cuts any pause short.
func (p *pace) wait(ctx context.Context, gateways int, slack, took time.Duration) {
	pause := time.Duration(gateways) * pausePerGateway
	if pause > burstPause {
		pause = min(loop.Scale(pause, gateways), maxPause)
		p.limit.SetLimit(rate.Every(pause))
		if p.limit.Allow() {
			pause = burstPause
		}
	}
	slack = max(slack, min(took, maxPause))
	slack = max(loop.PerGateway(gateways, slack/slackGateways, slack, maxSlackFactor*slack), min(restFactor*took, maxRest))
	select {
	case <-ctx.Done():
	case <-p.urgent:
		loop.Sleep(ctx, min(pause, 2*loop.Debounce))
	case <-time.After(pause + slack):
	}
}

// TriggerLater schedules a pass within maxDeferral, for a change that affects no traffic.
func (c *Reconciler) TriggerLater() {
	if !c.pace.deferred.Swap(true) {
		c.pace.later.Fire()
	}
}

// Expedite cuts the pause before the next pass short, because a route has to fail over. It schedules no pass.
func (c *Reconciler) Expedite() { c.pace.urgent.Fire() }

// PeerUsed is called when the gateway sends packets to a peer. If the peer is down and a deferred change is waiting,
// that change may affect traffic, so PeerUsed schedules an urgent pass.
func (c *Reconciler) PeerUsed(id trust.GatewayID) {
	if c.pace.deferred.Load() && !c.cfg.Peers.Alive(id) {
		c.Trigger()
		c.Expedite()
	}
}
