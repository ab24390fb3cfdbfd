package link

import (
	"net"
	"net/netip"
	"sync"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// inboxLength is how many datagrams can wait for the reader. When the inbox is full, the connections that fill it block.
const inboxLength = 256

// inbox is the lane for the datagrams that arrive over TLS or at a second port. The goroutines of those connections put
// datagrams into a queue, and the device or Port.Run reads the queue in batches, like a socket.
// The inbox also has generations as a socket does, so that a renewal interrupts a blocked read.
type inbox struct {
	lane  int // the lane's index
	queue chan delivery
	held  delivery     // the first datagram of the next batch, if its data is set; used by the holder of the lane
	last  *tlsEndpoint // the source of the last datagram, which saves an allocation; used by the holder of the lane

	mu         sync.Mutex    // guards the fields below
	stop       chan struct{} // closed when the current generation ends
	generation uint64
	closed     bool
	ended      chan struct{} // closed by close
}

// delivery is a datagram in the inbox. Its buffer comes from the pool deliveries.
type delivery struct {
	data *[]byte
	from netip.AddrPort
}

var deliveries = sync.Pool{New: func() any { return new([]byte) }}

func newInbox(lane int) *inbox {
	return &inbox{lane: lane, queue: make(chan delivery, inboxLength), stop: make(chan struct{}), generation: 1, ended: make(chan struct{})}
}

// put queues a copy of a datagram. It blocks while the inbox is full and not closed.
func (i *inbox) put(b []byte, from via.Path) {
	d := delivery{deliveries.Get().(*[]byte), from.Name()}
	*d.data = append((*d.data)[:0], b...)
	select {
	case i.queue <- d:
	case <-i.ended:
	}
}

// receiver implements socket.receiver for the inbox's lane.
func (i *inbox) receiver() (conn.ReceiveFunc, uint64, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.closed {
		return nil, 0, net.ErrClosed
	}
	stop := i.stop
	return func(bufs [][]byte, sizes []int, eps []conn.Endpoint) (int, error) {
		select {
		case <-stop:
			return 0, net.ErrClosed
		default:
		}
		if d := i.held; d.data != nil {
			i.held = delivery{}
			return i.fill(d, bufs, sizes, eps), nil
		}
		select {
		case <-stop:
			return 0, net.ErrClosed
		case d := <-i.queue:
			return i.fill(d, bufs, sizes, eps), nil
		}
	}, i.generation, nil
}

// fill copies d and the datagrams that are queued behind it into a batch, and returns their number.
// If d is too long for the first buffer, it gets the size zero, which makes the reader skip it.
// A datagram that is too long for a later buffer is held for the next batch.
func (i *inbox) fill(d delivery, bufs [][]byte, sizes []int, eps []conn.Endpoint) int {
	for n := 0; ; {
		if i.last == nil || i.last.addr != d.from {
			i.last = &tlsEndpoint{d.from}
		}
		sizes[n] = 0
		eps[n] = i.last
		if len(*d.data) <= len(bufs[n]) {
			sizes[n] = copy(bufs[n], *d.data)
		}
		deliveries.Put(d.data)
		n++
		if n == len(bufs) {
			return n
		}
		select {
		case d = <-i.queue:
			if len(*d.data) > len(bufs[n]) {
				i.held = d
				return n
			}
		default:
			return n
		}
	}
}

// renew starts a new generation. The earlier receive functions return net.ErrClosed.
func (i *inbox) renew() {
	i.mu.Lock()
	defer i.mu.Unlock()
	if !i.closed {
		close(i.stop)
		i.stop = make(chan struct{})
		i.generation++
	}
}

func (i *inbox) close() {
	i.mu.Lock()
	defer i.mu.Unlock()
	if !i.closed {
		i.closed = true
		close(i.stop)
		close(i.ended)
	}
}
