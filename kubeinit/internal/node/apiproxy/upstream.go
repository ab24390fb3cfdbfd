package apiproxy

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"
)

// upstream is the proxy's state of one API server. The first three fields never change; proxy.mu guards the others.
type upstream struct {
	address netip.AddrPort
	cancel  context.CancelFunc // ends watch
	wake    chan struct{}      // capacity 1; makes watch probe at once

	Upstream         // the entry in the configuration or in the learned list
	removed     bool // the server has left both lists
	state       State
	since       time.Time     // when state last changed
	err         error         // of the last probe; nil if the server answered
	smoothedRTT time.Duration // the moving average of the round-trip time; 0 before the first sample
	rankRTT     time.Duration // the value by which servers are ranked; follows smoothedRTT with hysteresis
	sessions    map[*session]struct{}
	total       int64 // connections that were made
	failed      int64 // dials for clients that failed
}

// A server's rank follows its round-trip time only after a change of more than a fifth and more than two milliseconds,
// like the choice of paths in the mesh. Otherwise two equal servers would take turns.
const (
	smoothing = 4 // a new sample has a weight of a quarter in the average
	rttFactor = 5 // the change must exceed rankRTT divided by rttFactor
	rttStep   = 2 * time.Millisecond
)

// addRTTSample adds a measured round-trip time to the average, and updates rankRTT if the average has moved enough.
func (u *upstream) addRTTSample(rtt time.Duration) {
	if u.smoothedRTT == 0 {
		u.smoothedRTT = rtt
	} else {
		u.smoothedRTT += (rtt - u.smoothedRTT) / smoothing
	}
	moved := (u.smoothedRTT - u.rankRTT).Abs()
	isSignificant := moved > rttStep && moved > u.rankRTT/rttFactor
	if u.rankRTT == 0 || isSignificant {
		u.rankRTT = u.smoothedRTT
	}
}

// compareUpstreams orders servers from best to worst: by state, then this host first, then this site first, then by
// round-trip time. The sort is stable, so equal servers stay in the order of the configuration.
func compareUpstreams(a, b *upstream) int {
	return cmp.Or(
		cmp.Compare(a.state, b.state),
		-compareBool(a.OwnHost, b.OwnHost),
		-compareBool(a.OwnHost || a.OwnSite, b.OwnHost || b.OwnSite),
		cmp.Compare(a.rankRTT, b.rankRTT),
	)
}

// compareBool orders false before true.
func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// watch probes a server periodically, and on each signal of u.wake, until ctx ends.
func (p *proxy) watch(ctx context.Context, u *upstream) {
	q := &probe{address: u.address, dial: p.dial, timing: p.timing}
	defer q.close()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-u.wake:
		}
		r := q.check(ctx, p.roots.Load())
		if ctx.Err() != nil {
			return
		}
		timer.Reset(p.observe(u, r))
	}
}

// observe records the result of a probe, ranks the servers again, and closes the connections of lost servers. It returns
// the delay until the next probe of u.
func (p *proxy) observe(u *upstream, r result) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if r.rtt > 0 {
		u.addRTTSample(r.rtt)
	}
	u.err = r.err
	if u.state != r.state {
		attrs := []any{"endpoint", u.Address, "name", u.Name, "state", r.state, "was", u.state, "rtt", u.smoothedRTT}
		if r.err != nil {
			attrs = append(attrs, "err", r.err)
		}
		p.log.Info("api server changed", attrs...)
		u.state, u.since = r.state, time.Now()
	}
	p.orderLocked()
	p.closeLostSessionsLocked()
	wait := p.timing.idleInterval
	isBest := u == (*p.order.Load())[0]
	if len(u.sessions) > 0 || u.state != Ready || isBest {
		wait = p.timing.busyInterval
	}
	return wait - wait/10 + rand.N(wait/5+1) // with a jitter of 10% either way
}

// orderLocked ranks the servers, and publishes the order for new connections. The caller holds p.mu.
func (p *proxy) orderLocked() {
	order := slices.Clone(p.upstreams)
	slices.SortStableFunc(order, compareUpstreams)
	old := p.order.Load()
	isFirstOrder := old == nil || len(*old) == 0
	if len(order) > 0 && (isFirstOrder || (*old)[0] != order[0]) {
		p.log.Info("connections go to another api server", "endpoint", order[0].Address, "name", order[0].Name, "state", order[0].state)
	}
	p.order.Store(&order)
}

// closeLostSessionsLocked closes the connections of the servers that are lost. The caller holds p.mu.
//
// A server is lost if it is down, or if it has been Silent for timing.hung: it accepts connections, but does not answer.
// It is also lost if it has been Live (answering, but not ready) for that time while another server is ready.
// Such a server may lack its etcd member, and then lets requests hang. Its kubelets would lose their leases, and Services
// would lose all pods of those nodes.
//
// Nothing is closed unless some server answers: a client would gain nothing by reconnecting, and the fault may be on this host.
func (p *proxy) closeLostSessionsLocked() {
	answers := func(u *upstream) bool { return u.state <= Live } // Ready or Live
	if !slices.ContainsFunc(p.upstreams, answers) {
		return
	}
	anyReady := slices.ContainsFunc(p.upstreams, func(u *upstream) bool { return u.state == Ready })
	for _, u := range p.upstreams {
		hasReadyAlternative := u.state == Live && anyReady
		useless := u.state == Silent || hasReadyAlternative
		hung := useless && time.Since(u.since) > p.timing.hung
		gone := u.state == Down || hung
		if gone && len(u.sessions) > 0 {
			p.log.Info("connections of a lost api server are closed", "endpoint", u.Address, "name", u.Name, "count", len(u.sessions))
			for s := range u.sessions {
				s.close()
			}
		}
	}
}
