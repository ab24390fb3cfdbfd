package link

import (
	"context"
	"errors"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/conn"
)

// lane is the right to read from one of the socket's receive functions.
//
// While a device is open, the device reads the socket itself, so that its packets need no copy. At all other times Run
// reads, so that probes and gossip still arrive. They hand each lane over with a token, and never read the same lane at once.
type lane struct {
	token     chan struct{} // has the token while the lane is free; the goroutine that takes the token owns the lane
	leftovers []leftover    // packets that wait for the device; guarded by the token
}

// leftover is a WireGuard packet that Run read after a device had opened.
type leftover struct {
	data []byte
	from conn.Endpoint
}

func newLane() *lane {
	l := &lane{token: make(chan struct{}, 1)}
	l.token <- struct{}{}
	return l
}

// keep copies the WireGuard packets of a batch for the device.
func (l *lane) keep(bufs [][]byte, sizes []int, eps []conn.Endpoint) {
	for i, size := range sizes {
		if size > 0 {
			l.leftovers = append(l.leftovers, leftover{data: append([]byte(nil), bufs[i][:size]...), from: eps[i]})
		}
	}
}

// take moves leftovers into the device's buffers.
func (l *lane) take(bufs [][]byte, sizes []int, eps []conn.Endpoint) int {
	n := min(len(l.leftovers), len(bufs))
	for i := range n {
		sizes[i] = copy(bufs[i], l.leftovers[i].data)
		eps[i] = l.leftovers[i].from
	}
	l.leftovers = append([]leftover(nil), l.leftovers[n:]...)
	return n
}

// Run reads from the socket while no device does: before a device has opened the Bind, after the device has closed the
// Bind, and permanently on a gateway without a device. The handover loses no packet. A reader that is blocked when a
// device opens still receives its next batch, and leaves the WireGuard packets of that batch to the device.
//
// Run returns nil when ctx is done or the Port is closed, or else the reason why the port could not be reopened. Call it once.
func (p *Port) Run(ctx context.Context) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	errs := make([]error, len(p.lanes))
	readersDone := make(chan struct{})
	var readers, waker sync.WaitGroup
	waker.Go(func() { // ends with ctx or the readers
		select {
		case <-ctx.Done():
			p.wakeReaders()
		case <-readersDone:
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
	close(readersDone)
	waker.Wait()
	return errors.Join(errs...)
}

// wakeReaders interrupts the blocked reads of Run by renewing the socket. A device that reads meanwhile continues with the
// renewed socket, and may lose a packet. wakeReaders therefore does nothing unless Run is reading.
func (p *Port) wakeReaders() {
	if p.reading.Load() > 0 && !p.isClosed() {
		_ = p.sock.renew() // the next call of socket.receiver returns the error
	}
}

// readLane reads from a lane whenever no device is open, until ctx ends or the Port is closed.
func (p *Port) readLane(ctx context.Context, number int) error {
	l := p.lanes[number]
	batch := newBatch(p.batch)
	for {
		// Wait until no device is open, and then for the lane's token.
		select {
		case <-p.whenIdle():
		case <-ctx.Done():
			return nil
		case <-p.done:
			return nil
		}
		select {
		case <-l.token:
		case <-ctx.Done():
			return nil
		case <-p.done:
			return nil
		}
		p.reading.Add(1) // before readUntilDevice checks ctx, so that wakeReaders cannot miss this reader
		err := p.readUntilDevice(ctx, number, batch)
		p.reading.Add(-1)
		l.token <- struct{}{}
		if err != nil {
			return err
		}
	}
}

// After an error the socket is read again at once, then after pauses that double.
const (
	readPause           = 10 * time.Millisecond
	maxReadPause        = 64 * readPause
	warnAfterReadErrors = 5 // so many errors in a row are logged as a warning
)

// afterReadError counts a read error and waits before the next try. failed is the number of errors in a row.
// The wait ends early if stop or the Port is closed.
func (p *Port) afterReadError(failed int, err error, stop <-chan struct{}) {
	p.counters.receiveErrors.Add(1)
	if failed == warnAfterReadErrors {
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
		// If the socket was renewed, that explains the error. The next iteration handles a failed renewal.
		before := generation
		raw, generation, err = p.sock.receiver(number)
		if err != nil || generation != before {
			continue
		}
		failed++
		p.afterReadError(failed, readErr, ctx.Done())
	}
	return nil
}

// passOn delivers the WireGuard packets of a batch that Run has read: to a device that has opened meanwhile, or else to
// the kernel. It counts the packets that neither gets.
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

// unlessClosed returns err, or nil if the Port is closed, because Close explains any error of the socket.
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
		ba.bufs[i] = make([]byte, MaxProbe+1) // the extra byte reveals a datagram that is too long
	}
	return ba
}
