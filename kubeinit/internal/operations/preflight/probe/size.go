package probe

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"
)

// A path MTU is measured by sending unfragmented packets of various sizes, each of which the peer acknowledges. The
// search cannot rely on ICMP errors, because a path may drop long packets silently. A silent loss can also be congestion,
// so a size counts as too large only if shorter packets pass at the same time, and only if the loss is repeatable.
//
// searchMTU is the binary search, sizeSearch.try tests one size, and sizeSearch.mtu confirms the result.

// Parameters of the search. Sizes are lengths of IP packets.
const (
	MinMTU  = 576  // every host must accept this size (RFC 791)
	meshMTU = 1420 // the MTU of WireGuard over a path of 1500 bytes, and so the likely MTU between sites
	copies  = 3    // packets of each size, so that a little loss does not look like a limit
)

// confirmations is how many further tries must lose the next larger size before a limit counts. A limit that a router has
// reported by ICMP needs no confirmation.
const confirmations = 4

// maxStall is how long one search waits for a path that passes nothing.
const maxStall = 10 * time.Second

// sizeRun passes the acknowledgements of one SizeJob from the goroutine agent.receive to the search.
type sizeRun struct {
	mu   sync.Mutex               // guards acks
	acks map[uint32]chan struct{} // the probes without an acknowledgement, by sequence number
}

// expect returns a channel that is closed when the probe with a sequence number is acknowledged.
func (r *sizeRun) expect(seq uint32) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := make(chan struct{})
	r.acks[seq] = c
	return c
}

// recordAck closes the channel of the probe that p acknowledges.
func (r *sizeRun) recordAck(p packet) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c := r.acks[p.seq]; c != nil {
		close(c)
		delete(r.acks, p.seq) // The peer acknowledges each copy of the probe, and the channel must be closed only once.
	}
}

// size runs a SizeJob: it searches for the largest packet that the peer receives.
func (a *agent) size(ctx context.Context, job *SizeJob) (*SizeResult, error) {
	p, err := a.peer(job.Peer)
	if err != nil {
		return nil, err
	}
	if job.Wait < int64(time.Millisecond) || job.Wait > int64(10*time.Second) {
		return nil, errors.New("waiting time is out of range")
	}
	run := &sizeRun{acks: make(map[uint32]chan struct{})}
	a.mu.Lock()
	a.sizeRuns[job.Run] = run
	a.mu.Unlock()
	defer func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.sizeRuns, job.Run)
	}()
	link, err := linkMTU(p.addr)
	if err != nil {
		return nil, err
	}
	search := &sizeSearch{a: a, job: job, run: run, peer: p, wait: time.Duration(job.Wait), link: link}
	mtu, err := search.mtu(ctx, min(link, 65535))
	if err != nil {
		return nil, err
	}
	assumed, err := pathMTU(p.addr) // This follows the search, during which the kernel has seen the ICMP errors of routers.
	if err != nil {
		return nil, err
	}
	return &SizeResult{MTU: mtu, Assumed: assumed, Link: link}, nil
}

// sizeSearch is the state of one SizeJob. Only the goroutine of that job uses it.
type sizeSearch struct {
	a       *agent
	job     *SizeJob
	run     *sizeRun
	peer    *peerState
	seq     uint32        // the sequence number of the latest probe
	wait    time.Duration // how long to wait for the acknowledgement of one size
	link    int           // MTU of the interface
	passed  int           // the largest size that was acknowledged
	stalled time.Duration // the sum of the waits in which no packet was acknowledged
}

// reportedMTU returns the path MTU that a router has reported by ICMP, during this search or in the last minutes, or else 0.
// The kernel then does not send larger packets, so the search need not wait for their acknowledgements.
func (s *sizeSearch) reportedMTU() int {
	if mtu, err := pathMTU(s.peer.addr); err == nil && mtu < s.link {
		return mtu
	}
	return 0
}

// mtu returns the path MTU, which is at most upper. A limit that no router has reported needs confirmation, because a
// congested queue also drops long packets and lets short packets pass. If a longer packet passes during the confirmation,
// the search continues from that size.
func (s *sizeSearch) mtu(ctx context.Context, upper int) (int, error) {
	for {
		mtu, err := searchMTU(max(s.passed, MinMTU), upper, s.reportedMTU, func(size int) (bool, error) { return s.try(ctx, size) })
		reported := s.reportedMTU()
		confirmedByRouter := reported != 0 && mtu >= reported
		if err != nil || mtu == upper || confirmedByRouter {
			return mtu, err
		}
		longer := false // a packet longer than mtu has passed after all
		for n := 0; n < confirmations && !longer && err == nil; n++ {
			longer, err = s.try(ctx, max(mtu+1, MinMTU))
		}
		if !longer {
			return mtu, err
		}
	}
}

// try reports whether a packet of size bytes reaches the peer.
//
// Each copy of the packet is followed by a control packet of the largest size that has passed. The size counts as lost
// only if the peer acknowledges the control packet. If the peer acknowledges neither packet, the path is congested or the
// peer is stalled. Until the peer answers again, try then sends only short control packets: long packets would fill the
// peer's socket buffer, and the peer's other measurements would show loss.
func (s *sizeSearch) try(ctx context.Context, size int) (bool, error) {
	if size <= s.passed {
		return true, nil
	}
	long, longAck := s.probe(size)
	stalled := false // the previous round got no acknowledgement
	// Each round lasts s.wait. It begins by sending the copies, with short pauses, and then only waits for the acknowledgement.
	for {
		controlSize := s.passed
		if stalled {
			controlSize = 0 // the shortest packet
		}
		control, controlAck := s.probe(controlSize)
		limit := time.Now().Add(s.wait)
		for sent := 0; time.Now().Before(limit); sent++ {
			if sent < copies {
				if !stalled {
					err := s.a.sock.write(long, s.peer.addr)
					if errors.Is(err, syscall.EMSGSIZE) { // Any other error is the same as a loss.
						return false, nil
					}
				}
				s.a.sock.write(control, s.peer.addr) //nolint:errcheck // the same as a loss
			}
			select {
			case <-longAck:
				s.passed = size
				return true, nil
			case <-time.After(max(s.wait/16, time.Millisecond)):
				if reportedMTU := s.reportedMTU(); reportedMTU != 0 && reportedMTU < size {
					return false, nil
				}
			case <-ctx.Done():
				return false, ctx.Err()
			}
		}
		answered := closed(controlAck)
		// In a stalled round, the long packet was not sent, so an answer only ends the stall.
		if answered && !stalled && !closed(longAck) {
			return false, nil
		}
		stalled = !answered
		if stalled {
			s.stalled += s.wait
		}
		if s.stalled > maxStall {
			return false, fmt.Errorf("path MTU not measured: shorter packets got no answer either for %v; run check again", maxStall)
		}
	}
}

// probe returns the UDP payload for an IP packet of size bytes, and a channel that is closed when the peer acknowledges
// the packet. A size below the length of the headers gives the shortest possible packet.
func (s *sizeSearch) probe(size int) ([]byte, <-chan struct{}) {
	s.seq++
	header := headersFor(s.peer.addr.Addr())
	size = max(size, header+packetLen)
	d := packet{
		kind: kindSize, from: s.a.self, to: s.job.Peer, size: uint16(size), run: s.job.Run, seq: s.seq,
		padding: size - header - packetLen,
	}
	return d.append(make([]byte, 0, size), s.peer.key), s.run.expect(s.seq)
}

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// searchMTU returns the largest size from low to high that passes, or 0 if not even low passes. It tries both bounds and
// the likely sizes first, and then does a binary search. reportedMTU returns the MTU that a router has reported, or 0.
func searchMTU(low, high int, reportedMTU func() int, passes func(size int) (bool, error)) (int, error) {
	if high < low {
		return 0, nil
	}
	if ok, err := passes(high); ok || err != nil {
		return high, err
	}
	ok, err := passes(low)
	if !ok || err != nil {
		return 0, err
	}
	guesses := []int{meshMTU, meshMTU + 1}
	if mtu := reportedMTU(); mtu != 0 {
		guesses = []int{mtu, mtu + 1}
	}
	for high-low > 1 { // low passes, high does not
		size := (low + high) / 2
		if len(guesses) > 0 {
			size, guesses = guesses[0], guesses[1:]
			if size <= low || size >= high {
				continue
			}
		}
		if ok, err = passes(size); err != nil {
			return 0, err
		}
		if ok {
			low = size
		} else {
			high = size
		}
	}
	return low, nil
}
