package wgfast

import (
	"errors"
	"net"
	"runtime"
	"time"

	"golang.zx2c4.com/wireguard/conn"
)

// socket is one receive function of the bind and the goroutines that serve it. They take turns at
// reading, and each decrypts and delivers the batch that it read, so no packet changes its CPU. One
// goroutine serves alone until its batches show a backlog; then it wakes helpers.
type socket struct {
	device  *Device
	receive conn.ReceiveFunc
	count   int           // datagrams of a full batch
	turn    chan struct{} // its one token is the right to read; closed when reading has ended
	wake    chan struct{} // idle helpers wait here; closed with turn
	spare   int           // helpers that may still be started; guarded by the token
}

const (
	// maxReceivers is the most goroutines of a socket. More would only wait for their turn.
	maxReceivers = 8
	// backlogBatch is the number of datagrams above which a batch is a backlog: more than one GRO
	// packet has (UDP_GRO_CNT_MAX of the kernel).
	backlogBatch = 64
)

// A socket that cannot be read is tried again: RoutineReceiveIncoming of
// wireguard-go (device/receive.go).
const (
	maxFailures  = 10
	failurePause = time.Second / 3
)

// serve reads until the bind is closed. It runs in d.fns.
func (d *Device) serve(receive conn.ReceiveFunc) {
	s := &socket{
		device: d, receive: receive, count: d.bind.BatchSize(),
		turn: make(chan struct{}, 1), wake: make(chan struct{}), spare: min(runtime.GOMAXPROCS(0), maxReceivers) - 1,
	}
	s.turn <- struct{}{}
	r, b := d.newReceiver(), s.newBatch()
	for n := 0; n >= 0; {
		n = s.next(r, b)
	}
}

// help serves while there is a backlog, each time that it is woken.
func (s *socket) help() {
	r, b := s.device.newReceiver(), s.newBatch()
	for open := true; open; _, open = <-s.wake {
		for busy := true; busy; {
			busy = s.next(r, b) > backlogBatch
		}
	}
}

// next reads and delivers one batch. It returns the number of datagrams, -1 when reading has ended.
func (s *socket) next(r *receiver, b *datagrams) int {
	if _, open := <-s.turn; !open {
		return -1
	}
	n := s.read(b)
	if n < 0 {
		close(s.turn)
		close(s.wake)
		return -1
	}
	r.begin()
	for i, size := range b.sizes[:n] {
		r.take(b.bufs[i][:size], b.from[i])
	}
	if n > backlogBatch {
		s.callHelper()
	}
	s.turn <- struct{}{}
	r.finish()
	if n == len(b.bufs) && n < s.count {
		b.bufs = append(b.bufs, buffers(s.count-n, len(b.bufs[n-1]))...)
	}
	return n
}

// read returns -1 if the socket is closed or keeps failing.
func (s *socket) read(b *datagrams) int {
	for failed := 0; ; failed++ {
		n, err := s.receive(b.bufs, b.sizes, b.from)
		if err == nil {
			return n
		}
		if errors.Is(err, net.ErrClosed) || failed == maxFailures {
			return -1
		}
		time.Sleep(failurePause)
	}
}

// callHelper wakes or starts one, if there is one left. The caller has the token.
func (s *socket) callHelper() {
	select {
	case s.wake <- struct{}{}:
	default:
		if s.spare > 0 {
			s.spare--
			s.device.fns.Go(s.help) // ends with the bind
		}
	}
}

// datagrams is the memory for one call of a receive function.
type datagrams struct {
	bufs  [][]byte
	sizes []int
	from  []conn.Endpoint
}

// The receive buffers with Config.Compact.
const (
	// jumboFrame is their least size: package link reassembles packets of up to link.MaxProbe bytes in them.
	jumboFrame = 9000
	// idleBatch is their number until a socket fills them all. Most programs use one of their three sockets.
	idleBatch = 8
)

func (s *socket) newBatch() *datagrams {
	size, first := min(max(s.device.longest+overhead, jumboFrame), maxPacket), s.count
	if size < maxPacket {
		first = min(first, idleBatch)
	}
	// The first buffer takes any datagram: a peer may have a larger MTU.
	return &datagrams{append(buffers(1, maxPacket), buffers(first-1, size)...), make([]int, s.count), make([]conn.Endpoint, s.count)}
}
