package openvpn

import (
	"context"
	"sync"
	"sync/atomic"
)

// workerPool encrypts the packets of a batch on several CPUs. The owner of a batch is the goroutine that calls seal.
// The owner reserves a packet ID for each payload and wakes the workers. The owner and the workers then take chunks of the
// batch until none is left. Payload i becomes packet i with the i-th ID, so the packets stay in order.
//
// The owner never waits for a worker that has not started. If the other CPUs are busy, the owner seals the whole batch.
type workerPool struct {
	framing Framing
	wake    chan struct{} // one value for each worker to wake

	mu   sync.Mutex
	idle sync.Cond // signals that working has become 0
	// These fields describe the current batch. seal writes first, payloads and packets under mu while no worker is
	// active, so the workers read them without the lock.
	open     bool     // workers may join the batch
	working  int      // the number of workers that have joined and not finished
	sealers  []sealer // the clones of the key's sealer that no worker is using
	first    packetID // the ID of the first packet
	payloads [][]byte
	packets  [][]byte
	next     atomic.Int64 // the index of the first payload that no goroutine has taken

	key *sendKey // the key from which sealers were cloned
}

const (
	// poolWorkers bounds the goroutines that help the owner of a batch. A batch is too short to keep more of them busy.
	poolWorkers = 3
	// poolMinBatch is the shortest batch for which waking the workers pays off.
	poolMinBatch = 16
	// poolChunk is how many packets a goroutine takes at a time.
	poolChunk = 4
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
					c.joinBatch(&p)
				}
			}
		})
	}
	wg.Wait()
}

// joinBatch makes a worker seal packets of the current batch, unless the batch has ended. p is the worker's scratch memory.
func (c *workerPool) joinBatch(p *plaintext) {
	c.mu.Lock()
	if !c.open || len(c.sealers) == 0 {
		c.mu.Unlock()
		return
	}
	codec := c.sealers[len(c.sealers)-1]
	c.sealers = c.sealers[:len(c.sealers)-1]
	c.working++
	c.mu.Unlock()
	c.work(codec, p)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sealers = append(c.sealers, codec)
	c.working--
	if c.working == 0 {
		c.idle.Signal()
	}
}

// work takes chunks of the batch and seals them, until no payload is left.
func (c *workerPool) work(codec sealer, p *plaintext) {
	for {
		to := int(c.next.Add(poolChunk))
		from := to - poolChunk
		if from >= len(c.payloads) {
			return
		}
		for i := from; i < min(to, len(c.payloads)); i++ {
			*p = plaintext{body: c.payloads[i]}
			c.framing.frame(p)
			c.packets[i] = codec.sealAs(c.packets[i][:0], p, c.first.plus(i))
		}
	}
}

// seal seals all payloads in parallel into the first slots of b. It seals nothing and returns false if c is nil, the batch
// is too short, the cipher is too fast to gain from workers, or the packet ids run out.
// The caller holds the lock of the key. One goroutine at a time calls seal.
func (c *workerPool) seal(b *sendBuffer, key *sendKey, payloads [][]byte) bool {
	if c == nil || len(payloads) < poolMinBatch || !c.prepareSealers(key) {
		return false
	}
	first, err := key.sealer.reserveIDs(len(payloads))
	if err != nil {
		return false // the caller seals each packet alone, which renews the ids or reports the error
	}
	b.slot(len(payloads) - 1) // grows b.packets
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
	c.work(key.sealer, &b.plain)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.open = false
	for c.working > 0 {
		c.idle.Wait()
	}
	c.payloads, c.packets = nil, nil
	return true
}

// prepareSealers clones the sealer of a new key for each worker, because a sealer is not safe for concurrent use.
// It returns false if the sealer makes no clones, which means that its cipher is too fast to gain from workers.
func (c *workerPool) prepareSealers(key *sendKey) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.key == key {
		return len(c.sealers) > 0
	}
	c.key, c.sealers = key, c.sealers[:0]
	for range cap(c.wake) {
		if t := key.sealer.clone(); t != nil {
			c.sealers = append(c.sealers, t)
		}
	}
	return len(c.sealers) > 0
}
