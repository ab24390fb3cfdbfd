package probe

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"syscall"
	"time"
)

// An EchoJob works like ping: the agent sends numbered requests, and the peer returns each request. One run gives four results:
//
//   - loss and reordering, from the counters in the datagrams
//   - round-trip times, without the time that the peer took to answer
//   - the peer's clock offset, from the four timestamps of the fastest exchange, as in NTP
//   - the number of routers in each direction, from the TTLs on arrival

// echoRun is the state of one EchoJob. sendEchoes records the requests, and the goroutine agent.receive records the replies.
type echoRun struct {
	peer *peerState

	mu          sync.Mutex    // guards the rest
	sent        []time.Time   // when each request was sent, by sequence number; zero until then
	replied     []bool        // by sequence number
	rtts        []int64       // the round-trip time of each reply, in nanoseconds
	highest     uint32        // the highest packet.count so far, which shows the order in which the peer sent its replies
	reordered   int           // replies that arrived after a reply that the peer sent later
	bestRTT     int64         // the shortest round-trip time; -1 before the first reply
	offset      int64         // how far the peer's clock is ahead, from the exchange with bestRTT
	hopsOut     int           // routers on the way to the peer
	hopsBack    int           // routers on the way back
	seenAs      netip.Addr    // the source address that the peer saw in the requests
	from        netip.Addr    // the source address of the replies
	wantReplies int           // the number of replies that ends the run
	done        chan struct{} // closed when wantReplies replies have arrived
}

// warmRun is the bit that distinguishes the ID of a warm-up run from the ID of the measured run that follows.
const warmRun = 1 << 62

// echo runs an EchoJob after a warm-up.
//
// The first datagrams on a path can be lost while the hardware address of the next hop is unknown, or while the mesh has
// no path yet. That loss must not count. The warm-up therefore sends short datagrams until the peer answers, for at most a second.
func (a *agent) echo(ctx context.Context, job *EchoJob) (*EchoResult, error) {
	const tries, gap = 10, 100 * time.Millisecond
	warm, err := a.runEcho(ctx, &EchoJob{Peer: job.Peer, Run: job.Run | warmRun, Probes: tries, Interval: int64(gap), First: true})
	if err != nil {
		return nil, err
	}
	e, err := a.runEcho(ctx, job)
	if err != nil {
		return nil, err
	}
	e.Cold = warm.Answered == 0
	return e, nil
}

// runEcho sends job.Probes datagrams, one each job.Interval, and waits for the last replies.
func (a *agent) runEcho(ctx context.Context, job *EchoJob) (*EchoResult, error) {
	p, err := a.peer(job.Peer)
	if err != nil {
		return nil, err
	}
	validProbes := 1 <= job.Probes && job.Probes <= MaxProbes
	validInterval := int64(100*time.Microsecond) <= job.Interval && job.Interval <= int64(time.Second)
	validLinger := 0 <= job.Linger && job.Linger <= int64(30*time.Second)
	if !validProbes || !validInterval || !validLinger {
		return nil, errors.New("number or times of probes are out of range")
	}
	run := &echoRun{
		peer: p, sent: make([]time.Time, job.Probes), replied: make([]bool, job.Probes),
		bestRTT: -1, wantReplies: job.Probes, done: make(chan struct{}),
	}
	if job.First {
		run.wantReplies = 1
	}
	a.mu.Lock()
	a.echoRuns[job.Run] = run
	a.mu.Unlock()
	defer func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.echoRuns, job.Run)
	}()
	refused, err := a.sendEchoes(ctx, job, run)
	if err != nil {
		return nil, err
	}
	// On a slow path, the last replies get more time than job.Linger.
	linger := time.NewTimer(max(time.Duration(job.Linger), 3*run.slowest()))
	defer linger.Stop()
	select {
	case <-run.done:
	case <-linger.C:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	e := run.result()
	if refused != nil {
		e.SendError = errorText(refused)
	}
	return e, nil
}

// sendEchoes sends the requests of a job, and stops early if the run has enough replies. refused is the last error with
// which the kernel refused a request; such a request counts as lost. err is set only if ctx has ended.
func (a *agent) sendEchoes(ctx context.Context, job *EchoJob, run *echoRun) (refused, err error) {
	tick := time.NewTicker(time.Duration(job.Interval))
	defer tick.Stop()
	// The padding fills the IP packet up to job.Size.
	padding := max(int(job.Size)-headersFor(run.peer.addr.Addr())-packetLen, 0)
	buf := make([]byte, 0, packetLen+padding)
	for seq := range job.Probes {
		p := packet{kind: kindEcho, from: a.self, to: job.Peer, run: job.Run, seq: uint32(seq), padding: padding}
		now := time.Now()
		p.sent = now.UnixNano()
		run.mu.Lock()
		run.sent[seq] = now
		run.mu.Unlock()
		if err := a.sock.write(p.append(buf[:0], run.peer.key), run.peer.addr); err != nil {
			refused = err
		}
		select {
		case <-tick.C:
		case <-run.done:
			return refused, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return refused, nil
}

// errorText returns the text of the errno in err, which has no addresses. Without an errno, it returns the whole text.
func errorText(err error) string {
	if number, ok := errors.AsType[syscall.Errno](err); ok {
		return number.Error()
	}
	return err.Error()
}

// slowest returns the longest round-trip time so far, but at most 10 seconds.
func (r *echoRun) slowest() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	var slowest int64
	for _, rtt := range r.rtts {
		slowest = max(slowest, rtt)
	}
	return min(time.Duration(slowest), 10*time.Second)
}

// recordReply records an echo reply. It ignores a duplicate, and a reply to a request that was not sent.
func (r *echoRun) recordReply(p packet, d datagram) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if int(p.seq) >= len(r.sent) || r.sent[p.seq].IsZero() || r.replied[p.seq] {
		return
	}
	r.replied[p.seq] = true
	sent := r.sent[p.seq]
	rtt := roundTrip(sent.UnixNano(), p.arrived, p.answered, d.at, int64(d.readAt.Sub(sent)))
	r.rtts = append(r.rtts, rtt)
	// p.count numbers the replies in the order in which the peer sent them, so this detects reordering on the way back only.
	if p.count < r.highest {
		r.reordered++
	}
	r.highest = max(r.highest, p.count)
	if r.bestRTT < 0 || rtt < r.bestRTT {
		r.bestRTT = rtt
		r.offset = ((p.arrived - sent.UnixNano()) + (p.answered - d.at)) / 2 // RFC 5905, section 8
	}
	r.hopsOut = hops(p.ttl)
	r.hopsBack = hops(d.ttl)
	r.seenAs = p.seen
	r.from = d.from.Addr()
	if len(r.rtts) == r.wantReplies {
		close(r.done)
	}
}

// roundTrip computes the round-trip time from kernel timestamps, without the peer's processing time. If a clock was
// stepped in between, the timestamps are inconsistent, and roundTrip returns the time measured in user space.
//
// sent and back are the local times of the request and the reply. arrived and answered are the peer's times.
func roundTrip(sent, arrived, answered, back, userSpaceRTT int64) int64 {
	rtt := (back - sent) - (answered - arrived)
	if rtt < 0 || rtt > userSpaceRTT || answered < arrived {
		return max(userSpaceRTT, 0)
	}
	return rtt
}

const (
	// probeTTL is the initial TTL of datagrams between hosts. It is fixed, so that the TTL on arrival shows the number of routers.
	probeTTL = 64
	// podTTL is the TTL between pod ranges. It suffices for two sites and the mesh. A node without a pod bridge routes
	// a datagram back to its gateway, and the TTL ends that loop.
	podTTL = 16
)

// hops returns how many routers have forwarded a datagram that arrived with this TTL.
func hops(ttl uint8) int { return max(probeTTL-int(ttl), 0) }

func (r *echoRun) result() *EchoResult {
	r.mu.Lock()
	defer r.mu.Unlock()
	e := &EchoResult{
		Sent: len(r.sent), Answered: len(r.rtts), Reordered: r.reordered, RTTs: quantiles(r.rtts),
		HopsOut: r.hopsOut, HopsBack: r.hopsBack, SeenAs: r.seenAs, AnsweredBy: r.from,
	}
	if r.bestRTT >= 0 {
		e.OffsetNanos, e.OffsetErrorNanos = r.offset, r.bestRTT/2
	}
	return e
}
