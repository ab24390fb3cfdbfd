package probe

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"
)

// Lengths of IP packets.
const (
	MinMTU  = 576  // RFC 791: every host takes it
	meshMTU = 1420 // inside a WireGuard path of 1500, the likely one between sites
	copies  = 3    // of each size, so that a bit of loss does not look like a limit
)

// confirmations is how many times the next size must be lost, one wait apart, before a silent limit counts.
const confirmations = 4

// maxStall is how long one search waits for a path that passes nothing.
const maxStall = 10 * time.Second

// sizeRun waits for the acknowledgements of sizes.
type sizeRun struct {
	mu   sync.Mutex // guards acks
	acks map[uint32]chan struct{}
}

func (r *sizeRun) expect(seq uint32) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := make(chan struct{})
	r.acks[seq] = c
	return c
}

func (r *sizeRun) arrived(p packet) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c := r.acks[p.seq]; c != nil {
		close(c)
		delete(r.acks, p.seq) // copies are acknowledged too
	}
}

// size searches the largest packet that the peer receives.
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
	a.sizes[job.Run] = run
	a.mu.Unlock()
	defer func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.sizes, job.Run)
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
	assumed, err := pathMTU(p.addr) // after the search: now the kernel has seen what routers say
	if err != nil {
		return nil, err
	}
	return &SizeResult{MTU: mtu, Assumed: assumed, Link: link}, nil
}

// sizeSearch is one search.
type sizeSearch struct {
	a       *agent
	job     *SizeJob
	run     *sizeRun
	peer    *peerState
	seq     uint32
	wait    time.Duration
	link    int           // MTU of the interface
	passed  int           // the largest size that was acknowledged
	stalled time.Duration // the sum of the waits in which no packet was acknowledged
}

// reportedMTU returns the path MTU if a router has said it, now or in the last minutes, else 0.
// The kernel sends no longer packets then, so that there is nothing to be waited for.
func (s *sizeSearch) reportedMTU() int {
	if mtu, err := pathMTU(s.peer.addr); err == nil && mtu < s.link {
		return mtu
	}
	return 0
}

// mtu searches up to the MTU of the link. A limit that no router has reported needs confirmation, because a congested
// queue also drops long packets and lets short packets pass.
func (s *sizeSearch) mtu(ctx context.Context, link int) (int, error) {
	for {
		mtu, err := searchMTU(max(s.passed, MinMTU), link, s.reportedMTU, func(size int) (bool, error) { return s.try(ctx, size) })
		if reported := s.reportedMTU(); err != nil || mtu == link || reported != 0 && mtu >= reported {
			return mtu, err
		}
		longer := false
		for n := 0; n < confirmations && !longer && err == nil; n++ {
			longer, err = s.try(ctx, max(mtu+1, MinMTU))
		}
		if !longer {
			return mtu, err
		}
	}
}

// try says whether a packet of so many bytes arrives. Each copy is followed by a control packet of the largest size that
// has passed, and the size counts as lost only if the control packet is acknowledged: otherwise the path is congested, or
// the peer is stalled. Until the peer answers again, try sends only short packets. Long packets would fill the peer's socket
// buffer, and its other measurements would show loss.
func (s *sizeSearch) try(ctx context.Context, size int) (bool, error) {
	if size <= s.passed {
		return true, nil
	}
	long, longAck := s.probe(size)
	for stalled := false; ; {
		controlSize := s.passed
		if stalled {
			controlSize = 0
		}
		control, controlAck := s.probe(controlSize)
		limit := time.Now().Add(s.wait)
		for sent := 0; time.Now().Before(limit); sent++ {
			if sent < copies {
				if !stalled && errors.Is(s.a.sock.write(long, s.peer.addr), syscall.EMSGSIZE) {
					return false, nil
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
		if answered && !stalled && !closed(longAck) {
			return false, nil
		}
		if stalled = !answered; stalled {
			s.stalled += s.wait
		}
		if s.stalled > maxStall {
			return false, fmt.Errorf("path MTU not measured: shorter packets got no answer either for %v; run check again", maxStall)
		}
	}
}

// probe returns an IP packet of size bytes, or the shortest there is, and a channel that its acknowledgement closes.
func (s *sizeSearch) probe(size int) ([]byte, <-chan struct{}) {
	s.seq++
	header := headersFor(s.peer.addr.Addr())
	size = max(size, header+packetLen)
	d := packet{kind: kindSize, from: s.a.self, to: s.job.Peer, size: uint16(size), run: s.job.Run, seq: s.seq, padding: size - header - packetLen}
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

// searchMTU returns the largest size from low to high that passes, 0 if not even low
// does. It tries what is likely first, then halves. reportedMTU returns what a router
// has reported meanwhile, or 0.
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
