package openvpn

import (
	"context"
	"sync"
	"sync/atomic"
)

// workerPool encrypts the packets of a batch on several CPUs. The goroutine that owns the batch works
// too, and never waits for a worker that has not started: if the other CPUs are busy it does
// everything itself.
type workerPool struct {
	framing Framing
	wake    chan struct{} // one value for each worker to wake

	mu   sync.Mutex
	idle sync.Cond // working became 0
	// The batch. All but next is written under mu while open is false and no worker is active, and
	// read by the workers.
	open     bool
	working  int      // workers at work
	twins    []sealer // not in use
	first    stamp
	payloads [][]byte
	packets  [][]byte
	next     atomic.Int64 // the first payload that no worker has taken

	key *sendKey // that twins are of
}

const (
	// poolWorkers bounds the goroutines beside the one with the batch: for more,
	// one batch is not long enough.
	poolWorkers = 3
	// poolMinBatch is the shortest batch that is worth waking them.
	poolMinBatch = 16
	// poolShare is how many packets one takes at a time.
	poolShare = 4
)

// newWorkerPool returns nil if there is only one CPU.
func newWorkerPool(f Framing, cpus int) *workerPool {
	workers := min(cpus-1, poolWorkers)
	if workers < 1 {
		return nil
	}
	c := &workerPool{framing: f, wake: make(chan struct{}, workers)}
	c.idle.L = &c.mu
	return c
}

// run runs the workers; it returns when ctx is done.
func (c *workerPool) run(ctx context.Context) {
	var wg sync.WaitGroup
	for range cap(c.wake) {
		wg.Go(func() {
			var p plaintext
			for {
				select {
				case <-ctx.Done():
					return
				case <-c.wake:
					c.help(&p)
				}
			}
		})
	}
	wg.Wait()
}

// help takes part in the batch, if there is still something to do.
func (c *workerPool) help(p *plaintext) {
	c.mu.Lock()
	if !c.open || len(c.twins) == 0 {
		c.mu.Unlock()
		return
	}
	box := c.twins[len(c.twins)-1]
	c.twins = c.twins[:len(c.twins)-1]
	c.working++
	c.mu.Unlock()
	c.work(box, p)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.twins = append(c.twins, box)
	if c.working--; c.working == 0 {
		c.idle.Signal()
	}
}

// work seals shares until none is left.
func (c *workerPool) work(box sealer, p *plaintext) {
	for {
		to := int(c.next.Add(poolShare))
		from := to - poolShare
		if from >= len(c.payloads) {
			return
		}
		for i := from; i < min(to, len(c.payloads)); i++ {
			*p = plaintext{body: c.payloads[i]}
			c.framing.frame(p)
			c.packets[i] = box.sealAs(c.packets[i][:0], p, c.first.plus(i))
		}
	}
}

// seal seals all payloads into the first slots of b and reports whether it did:
// otherwise the batch is too short, the cipher too quick, or ids run out. The
// caller holds the lock of the key. One goroutine at a time calls it.
func (c *workerPool) seal(b *sendBuffer, key *sendKey, payloads [][]byte) bool {
	if c == nil || len(payloads) < poolMinBatch || !c.adopt(key) {
		return false
	}
	first, err := key.box.take(len(payloads))
	if err != nil {
		return false // one by one they get new ids, or the error
	}
	b.slot(len(payloads) - 1)
	c.mu.Lock()
	c.first, c.payloads, c.packets = first, payloads, b.packets
	c.next.Store(0)
	c.open = true
	c.mu.Unlock()
	for range cap(c.wake) {
		select {
		case c.wake <- struct{}{}:
		default:
		}
	}
	c.work(key.box, &b.plain)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.open = false
	for c.working > 0 {
		c.idle.Wait()
	}
	c.payloads, c.packets = nil, nil
	return true
}

// adopt makes twins of the key, and reports whether it has any.
func (c *workerPool) adopt(key *sendKey) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.key == key {
		return len(c.twins) > 0
	}
	c.key, c.twins = key, c.twins[:0]
	for range cap(c.wake) {
		if t := key.box.twin(); t != nil {
			c.twins = append(c.twins, t)
		}
	}
	return len(c.twins) > 0
}
