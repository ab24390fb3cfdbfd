package wgfast

import (
	"errors"
	"net"
	"runtime"
	"slices"
	"time"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// socket is one receive function of the bind, and the goroutines that serve the function. Only the goroutine that holds
// the read token may read. That goroutine reads one batch of datagrams, passes the token on, and then decrypts and
// delivers the batch itself, so no packet changes its CPU.
//
// One goroutine serves alone until a large batch shows a backlog. That goroutine then wakes further goroutines, the
// workers, which sleep again after a small batch.
type socket struct {
	device       *Device
	receive      conn.ReceiveFunc
	batchSize    int           // the number of datagrams in a full batch
	extraBuffers int           // by how many datagrams a batch may exceed batchSize
	readToken    chan struct{} // holds one token, the right to read; closed when reading has ended
	wake         chan struct{} // idle workers wait here; closed with readToken
	spareWorkers int           // the number of workers that may still be started; guarded by the token
}

const (
	// maxReceivers is the maximum number of goroutines for a socket. Further goroutines would only wait for the token.
	maxReceivers = 8
	// backlogBatch is the number of datagrams above which a batch shows a backlog. One GRO packet has at most so many
	// datagrams (UDP_GRO_CNT_MAX of the kernel), so a larger batch means that several packets were waiting.
	backlogBatch = 64
)

// A failed read is retried as in RoutineReceiveIncoming of wireguard-go (device/receive.go).
const (
	maxFailures  = 10
	failurePause = time.Second / 3
)

// readEnded is returned in place of a number of datagrams when the socket is closed or keeps failing.
const readEnded = -1

// serveSocket reads until the bind is closed. It runs in d.receivers.
func (d *Device) serveSocket(receive conn.ReceiveFunc) {
	s := &socket{
		device:       d,
		receive:      receive,
		batchSize:    d.bind.BatchSize(),
		readToken:    make(chan struct{}, 1),
		wake:         make(chan struct{}),
		spareWorkers: min(runtime.GOMAXPROCS(0), maxReceivers) - 1,
	}
	s.readToken <- struct{}{}
	r := d.newReceiver()
	s.extraBuffers = d.extraBuffers(r.out)
	b := s.newBatch(idleBatch)
	for n := 0; n != readEnded; {
		n = s.serveBatch(r, b)
	}
}

// extraBuffers returns how many buffers a batch gets beyond the bind's BatchSize. The end of a batch usually cuts a GSO
// packet in two, and each part costs a pass through the kernel and often an acknowledgement. A longer batch has fewer cuts.
func (d *Device) extraBuffers(out writer) int {
	_, isLimited := out.(deviceWriter) // a tun.Device has a batch size of its own
	fitsExtraBuffer := int(d.mtu.Load())+overhead <= jumboFrame
	if isLimited || !fitsExtraBuffer {
		return 0
	}
	return udp.MaxReceiveOf(d.bind) - d.bind.BatchSize()
}

// runWorker serves the socket while there is a backlog, and sleeps in between.
func (s *socket) runWorker() {
	r := s.device.newReceiver()
	b := s.newBatch(idleBatch)
	for {
		if s.serveBatch(r, b) > backlogBatch {
			continue
		}
		if _, open := <-s.wake; !open {
			return
		}
	}
}

// serveBatch reads and delivers one batch. It returns the number of datagrams, or readEnded. It holds the read token
// until the messages have their place in the delivery order, and decrypts while the next goroutine reads.
func (s *socket) serveBatch(r *receiver, b *udp.Batch) int {
	if _, open := <-s.readToken; !open {
		return readEnded
	}
	n := s.read(b)
	if n == readEnded { // end all goroutines of the socket
		close(s.readToken)
		close(s.wake)
		return readEnded
	}
	r.begin()
	for i := range n {
		r.add(b.Datagram(i))
	}
	if n > backlogBatch {
		s.wakeWorker()
	}
	s.readToken <- struct{}{}
	r.finish()
	if n == b.Size() && n < s.batchSize { // the read has filled the small initial batch, so change to a full batch
		*b = *s.newBatch(s.batchSize)
	}
	return n
}

// read fills b, and returns the number of datagrams or readEnded.
func (s *socket) read(b *udp.Batch) int {
	for failed := 0; ; failed++ {
		n, err := b.Receive(s.receive)
		if err == nil {
			return n
		}
		if errors.Is(err, net.ErrClosed) || failed == maxFailures {
			return readEnded
		}
		time.Sleep(failurePause)
	}
}

// wakeWorker wakes an idle worker, or starts a new worker if the limit allows. The caller holds the token.
func (s *socket) wakeWorker() {
	select {
	case s.wake <- struct{}{}:
	default:
		if s.spareWorkers > 0 {
			s.spareWorkers--
			s.device.receivers.Go(s.runWorker) // ends with the bind
		}
	}
}

// These constants size the short receive buffers.
const (
	// jumboFrame is the minimum size of a buffer, in which package link reassembles up to link.MaxProbe bytes.
	jumboFrame = 9000
	// idleBatch is the number of buffers until one read fills them all. Most programs use only one of their three
	// sockets.
	idleBatch = 8
)

// newBatch allocates the buffers for one read. Without Config.Compact, it returns batchSize buffers for the largest
// datagram. With Config.Compact, the buffers fit the MTU, and there are at most compactCount buffers.
func (s *socket) newBatch(compactCount int) *udp.Batch {
	size := min(max(s.device.maxPacketSize+overhead, jumboFrame), maxPacket)
	count := s.batchSize
	if compact := size < maxPacket; compact {
		count = min(count, compactCount)
	}
	// The first buffer takes any datagram: a peer may have a larger MTU.
	// The extra buffers are short, because the garbage collector counts even the pages that are never used.
	return udp.NewBatch(slices.Concat(buffers(1, maxPacket), buffers(count-1, size), buffers(s.extraBuffers, jumboFrame)))
}
