package udp

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// modelFlow is a TCP sender with additive increase, and the multiplicative decrease of CUBIC (RFC 9438, section 4.6).
type modelFlow struct {
	slot      uint32
	rtt       time.Duration
	window    float64 // segments
	inFlight  int
	reduced   time.Duration // losses among the segments that were sent before this time do not reduce the window again
	delivered float64
}

type modelMessage struct {
	flow     *modelFlow
	arrival  time.Duration
	segments int
}

// hubResult describes the time after the flows' start.
type hubResult struct {
	median, p95 time.Duration // in the receive buffer, which a quiet peer shares
	fairness    float64       // Jain's index (RFC 5166, section 2.3)
	utilisation float64       // the share of the reader's capacity that was delivered
}

// runHub lets flows with the given RTTs overload one reader, in virtual time.
func runHub(rtts []time.Duration, knowsRTT bool, random *rand.Rand) hubResult {
	const (
		segmentSize = 1452
		perSegment  = 5 * time.Microsecond // 2.3 Gbit/s
		groSegments = 16
		warmUp      = 2 * time.Second
		measured    = 5 * time.Second
	)
	var (
		a      aqm
		queue  []modelMessage // by arrival
		flows  []*modelFlow
		delays []time.Duration
		now    time.Duration
	)
	send := func(f *modelFlow) {
		for f.inFlight < int(f.window) {
			m := modelMessage{f, now + f.rtt + time.Duration(random.Int64N(int64(f.rtt/10))), min(int(f.window)-f.inFlight, groSegments)}
			at, _ := slices.BinarySearchFunc(queue, m, func(a, b modelMessage) int { return int(a.arrival - b.arrival) })
			queue = slices.Insert(queue, at, m)
			f.inFlight += m.segments
		}
	}
	for i, rtt := range rtts {
		window := 10 + 3*random.Float64()*float64(rtt/perSegment)/float64(len(rtts)) // unequal, as after a slow start
		flows = append(flows, &modelFlow{slot: uint32(i), rtt: rtt, window: window})
		send(flows[i])
	}
	var s shares
	for now < warmUp+measured {
		m, f := queue[0], queue[0].flow
		queue = queue[1:]
		if m.arrival > now {
			now = m.arrival
			a.observeEmpty()
		}
		rtt := time.Duration(0)
		if knowsRTT {
			rtt = f.rtt
		}
		a.observe(now, now-m.arrival, rtt, m.segments*segmentSize)
		var sender share
		if now-m.arrival >= receiveTarget {
			sender = s.add(now, f.slot, m.segments*segmentSize)
		}
		passed := 0
		for range m.segments {
			if a.decide(segmentSize, NotECT, sender) == pass {
				passed++
			}
		}
		if now > warmUp {
			delays = append(delays, now-m.arrival)
			f.delivered += float64(passed)
		}
		now += time.Duration(passed) * perSegment
		f.inFlight -= m.segments
		if passed == m.segments {
			f.window += float64(passed) / f.window
		} else if m.arrival > f.reduced+f.rtt {
			f.window, f.reduced = max(0.7*f.window, 2), now
		}
		if f.inFlight == 0 || int(f.window)-f.inFlight >= groSegments/2 { // TSO defers small sends
			send(f)
		}
	}
	var sum, squares float64
	for _, f := range flows {
		sum += f.delivered
		squares += f.delivered * f.delivered
	}
	slices.Sort(delays)
	return hubResult{
		median: delays[len(delays)/2], p95: delays[len(delays)*95/100],
		fairness: sum * sum / squares / float64(len(flows)), utilisation: sum * float64(perSegment) / float64(measured),
	}
}

func TestHubSharesItsReaderAndKeepsTheQueueShort(t *testing.T) {
	const ms = time.Millisecond
	for name, row := range map[string]struct {
		peers             int
		nearest, farthest time.Duration
		knowsRTT          bool // false for relayed peers, and for those that the cache of RTTs has evicted
	}{
		"nearby peers with unknown RTTs": {100, 5 * ms, 6 * ms, false},
		"nearby and distant peers":       {100, ms, 100 * ms, true},
		"few peers with similar RTTs":    {10, 20 * ms, 30 * ms, true},
	} {
		random := rand.New(rand.NewPCG(1, 2))
		rtts := make([]time.Duration, row.peers)
		for i := range rtts {
			rtts[i] = row.nearest + time.Duration(random.Int64N(int64(row.farthest-row.nearest)))
		}
		got := runHub(rtts, row.knowsRTT, random)
		queueIsShort := got.median <= 3*receiveTarget && got.p95 <= maxBulkDelay/2
		if !queueIsShort || got.fairness < 0.9 || got.utilisation < 0.98 {
			t.Errorf("%s: delay %v, p95 %v, fairness %.2f, utilisation %.2f", name, got.median, got.p95, got.fairness, got.utilisation)
		}
	}
}
