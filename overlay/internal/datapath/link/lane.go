package link

import (
	"context"
	"errors"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/conn"
)

// lane is the right to read from one of the socket's receive functions. It is held by Run or by a
// device, never by both.
type lane struct {
	turn chan struct{} // holds one token; its holder owns the lane
	left []leftover    // for the device; guarded by the token
}

// leftover is a WireGuard packet that Run read after a device had opened.
type leftover struct {
	b    []byte
	from conn.Endpoint
}

func newLane() *lane {
	l := &lane{turn: make(chan struct{}, 1)}
	l.turn <- struct{}{}
	return l
}

// keep copies the WireGuard packets of a batch for the device.
func (l *lane) keep(bufs [][]byte, sizes []int, eps []conn.Endpoint) {
	for i, size := range sizes {
		if size > 0 {
			l.left = append(l.left, leftover{b: append([]byte(nil), bufs[i][:size]...), from: eps[i]})
		}
	}
}

// take moves leftovers into the device's buffers.
func (l *lane) take(bufs [][]byte, sizes []int, eps []conn.Endpoint) int {
	n := min(len(l.left), len(bufs))
	for i := range n {
		sizes[i] = copy(bufs[i], l.left[i].b)
		eps[i] = l.left[i].from
	}
	l.left = append([]leftover(nil), l.left[n:]...)
	return n
}

// Run reads from the socket while no device does: before a device has opened
// the Bind, after it has closed it, and for good in a gateway without one. The
// change is without loss: a reader that is waiting when a device opens goes on
// until its next batch and leaves the WireGuard packets of it to the device. Run
// ends with nil when ctx is done or the Port is closed, or with the reason why
// the port could not be opened again. Call it once.
func (p *Port) Run(ctx context.Context) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	errs := make([]error, len(p.lanes))
	read := make(chan struct{}) // closed when no lane is read any more
	var readers, waker sync.WaitGroup
	waker.Go(func() { // ends with ctx or the readers
		select {
		case <-ctx.Done():
			p.wakeReaders()
		case <-read:
		}
	})
	for i := range p.lanes {
		readers.Go(func() { // ends with ctx, Close or an error, which ends the others, too
			errs[i] = p.readLane(ctx, i)
			if errs[i] != nil {
				stop()
			}
		})
	}
	readers.Wait()
	close(read)
	waker.Wait()
	return errors.Join(errs...)
}

// wakeReaders gets Run out of the socket. A device that reads meanwhile goes on
// with the renewed one, so that a packet may be lost; where Run does not read,
// nothing happens.
func (p *Port) wakeReaders() {
	if p.reading.Load() > 0 && !p.isClosed() {
		_ = p.sock.renew() // its error comes back from the next receiver
	}
}

// readLane takes the lane whenever no device is open.
func (p *Port) readLane(ctx context.Context, number int) error {
	l := p.lanes[number]
	batch := newBatch(p.batch)
	for {
		select {
		case <-p.whenIdle():
		case <-ctx.Done():
			return nil
		case <-p.done:
			return nil
		}
		select {
		case <-l.turn:
		case <-ctx.Done():
			return nil
		case <-p.done:
			return nil
		}
		p.reading.Add(1) // before ctx is looked at: see wakeReaders
		err := p.readUntilDevice(ctx, number, batch)
		p.reading.Add(-1)
		l.turn <- struct{}{}
		if err != nil {
			return err
		}
	}
}

// After an error the socket is read again at once, then after pauses that double.
const (
	readPause     = 10 * time.Millisecond
	maxReadPause  = 64 * readPause
	tellReadError = 5 // in a row
)

// afterReadError counts the failed-th error in a row and waits before the next
// try, unless stop or the Port is closed.
func (p *Port) afterReadError(failed int, err error, stop <-chan struct{}) {
	p.counters.receiveErrors.Add(1)
	if failed == tellReadError {
		p.log.Warn("udp port cannot be read; trying again", "port", p.LocalPort(), "err", err)
	}
	if failed == 1 {
		return
	}
	select {
	case <-time.After(min(readPause<<min(failed-2, 8), maxReadPause)):
	case <-stop:
	case <-p.done:
	}
}

// readUntilDevice reads until a device opens, ctx ends or the Port is closed.
func (p *Port) readUntilDevice(ctx context.Context, number int, ba *batch) error {
	failed := 0
	raw, generation, err := p.sock.receiver(number)
	for ctx.Err() == nil && !p.isClosed() && !p.deviceOpen() {
		if err != nil {
			return p.unlessClosed(err)
		}
		n, readErr := raw(ba.bufs, ba.sizes, ba.eps)
		if readErr == nil {
			failed = 0
			p.demux(ba.bufs, ba.sizes[:n], ba.eps)
			p.passOn(ba, n, p.lanes[number])
			continue
		}
		if p.isClosed() || ctx.Err() != nil {
			return nil
		}
		before := generation
		if raw, generation, err = p.sock.receiver(number); err != nil || generation != before {
			continue
		}
		failed++
		p.afterReadError(failed, readErr, ctx.Done())
	}
	return nil
}

// passOn does what can be done with WireGuard packets that Run read.
func (p *Port) passOn(ba *batch, n int, l *lane) {
	if p.deviceOpen() {
		l.keep(ba.bufs, ba.sizes[:n], ba.eps)
		return
	}
	for i, size := range ba.sizes[:n] {
		if size > 0 && !p.toKernel(ba.bufs[i][:size], ba.eps[i]) {
			p.counters.noDevice.Add(1)
		}
	}
}

func (p *Port) unlessClosed(err error) error {
	if p.isClosed() {
		return nil
	}
	return err
}

// batch is memory for one call of a receive function.
type batch struct {
	bufs  [][]byte
	sizes []int
	eps   []conn.Endpoint
}

// maxControlBatch is how many datagrams Run reads at a time: mostly control packets.
const maxControlBatch = 16

func newBatch(n int) *batch {
	n = min(n, maxControlBatch)
	ba := &batch{bufs: make([][]byte, n), sizes: make([]int, n), eps: make([]conn.Endpoint, n)}
	for i := range ba.bufs {
		ba.bufs[i] = make([]byte, MaxProbe+1) // what is longer is seen to be
	}
	return ba
}
