package rtt

import (
	"context"
	"maps"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	surveyProbes   = 5  // to each node in a round
	surveyParallel = 32 // nodes that are probed at the same time
	// The pause between rounds grows with the cluster, so that an agent sends about 50 probes per second at most.
	surveyPause        = 10 * time.Second
	surveyPausePerNode = 100 * time.Millisecond
	// A reported RTT is replaced only if the measured RTT differs from it by more than minChange, and by more than one part
	// in minChangeShare. So noise causes no reports.
	minChange      = 500 * time.Microsecond
	minChangeShare = 10
)

// Survey measures the RTT to all nodes of the cluster until ctx ends. It starts a round for each list from nodes, and
// after each pause. It calls changed when an RTT has changed markedly; changed may keep the map.
func Survey(ctx context.Context, nodes <-chan []netip.Addr, changed func(map[netip.Addr]time.Duration)) {
	survey(ctx, nodes, changed, ping)
}

// survey is Survey with a replaceable function ping, for tests.
func survey(ctx context.Context, nodes <-chan []netip.Addr, changed func(map[netip.Addr]time.Duration), ping func(netip.Addr) (time.Duration, error)) {
	var addresses []netip.Addr
	var previous, reported map[netip.Addr]time.Duration // the result of the last round, and the last argument of changed
	for {
		select {
		case <-ctx.Done():
			return
		case addresses = <-nodes:
		case <-time.After(max(surveyPause, time.Duration(len(addresses))*surveyPausePerNode)):
		}
		current := round(ctx, addresses, ping)
		next := make(map[netip.Addr]time.Duration)
		for _, address := range addresses {
			// The lower RTT of two rounds counts, because a queue during one round does not mean that the path is slower.
			rtt := lower(current[address], previous[address])
			old := reported[address]
			stoppedAnswering := current[address] == 0
			isNoise := (rtt - old).Abs() <= max(minChange, old/minChangeShare)
			if old > 0 && (stoppedAnswering || isNoise) {
				rtt = old
			}
			if rtt > 0 {
				next[address] = rtt
			}
		}
		previous = current
		if !maps.Equal(next, reported) {
			reported = next
			changed(next)
		}
	}
}

// round returns the lowest RTT of some probes to each address, or 0 if none is answered.
func round(ctx context.Context, addresses []netip.Addr, ping func(netip.Addr) (time.Duration, error)) map[netip.Addr]time.Duration {
	lowest := make([]time.Duration, len(addresses))
	var g errgroup.Group
	g.SetLimit(surveyParallel)
	for i, address := range addresses {
		g.Go(func() error {
			for n := 0; n < surveyProbes && ctx.Err() == nil; n++ {
				if sample, err := ping(address); err == nil {
					lowest[i] = lower(lowest[i], sample)
				}
			}
			return nil
		})
	}
	_ = g.Wait() // no function fails
	rtts := make(map[netip.Addr]time.Duration)
	for i, address := range addresses {
		rtts[address] = lowest[i]
	}
	return rtts
}

// lower returns the lower of two RTTs, where 0 is unknown.
func lower(a, b time.Duration) time.Duration {
	if a == 0 || b == 0 {
		return a + b // the known RTT, if there is one
	}
	return min(a, b)
}
