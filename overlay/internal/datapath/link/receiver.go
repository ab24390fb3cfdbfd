package link

import (
	"errors"
	"net"

	"golang.zx2c4.com/wireguard/conn"
)

// receiver is the state of one receive function that bind.Open has given to the device. Only one goroutine uses it.
//
// Port.Run may still be reading the lane when the device opens. The receiver therefore first waits for the lane's token,
// which is the right to read. It keeps the token until the bind closes.
type receiver struct {
	opening *opening
	lane    *lane
	number  int // the index of lane

	holdsLane  bool             // the receiver has the lane's token
	raw        conn.ReceiveFunc // the socket's receive function for the lane
	generation uint64           // the socket generation to which raw belongs
}

// receive is a conn.ReceiveFunc. It removes the datagrams that are not WireGuard from the batch, by setting their size
// to zero. It returns an error only if the bind or the socket is closed, and retries after other errors, because
// wireguard-go stops reading permanently after an error (RoutineReceiveIncoming).
func (r *receiver) receive(bufs [][]byte, sizes []int, eps []conn.Endpoint) (int, error) {
	p := r.opening.port
	if err := r.acquire(); err != nil {
		return 0, err
	}
	if len(r.lane.leftovers) > 0 { // Port.Run has read these packets during the handover
		return r.lane.take(bufs, sizes, eps), nil
	}
	for failed := 1; ; failed++ {
		n, err := r.raw(bufs, sizes, eps)
		if err == nil {
			p.demux(bufs, sizes[:n], eps)
			return n, nil
		}
		if r.opening.isClosed() {
			r.release()
			return 0, net.ErrClosed
		}
		if !errors.Is(err, net.ErrClosed) {
			p.afterReadError(failed, err, r.opening.closed)
			continue
		}
		// The socket was closed while the bind is open. If that was a renewal, continue with the new generation.
		if !r.refresh() {
			r.release()
			return 0, err
		}
	}
}

// acquire waits for the lane's token, unless the receiver has it already. It returns net.ErrClosed if the bind or the
// socket is closed.
func (r *receiver) acquire() error {
	if r.opening.isClosed() {
		r.release()
		return net.ErrClosed
	}
	if r.holdsLane {
		return nil
	}
	select {
	case <-r.lane.token:
	case <-r.opening.closed:
		return net.ErrClosed
	case <-r.opening.port.done:
		return net.ErrClosed
	}
	r.holdsLane = true
	if r.opening.isClosed() || !r.refresh() {
		r.release()
		return net.ErrClosed
	}
	return nil
}

// refresh fetches the receive function of the socket's current generation, and reports whether the generation has changed.
func (r *receiver) refresh() bool {
	raw, generation, err := r.opening.port.sock.receiver(r.number)
	if err != nil || generation == r.generation {
		return false
	}
	r.raw = raw
	r.generation = generation
	return true
}

// release returns the lane's token, so that Run or the next opening can read.
func (r *receiver) release() {
	if r.holdsLane {
		r.holdsLane = false
		r.generation = 0
		r.lane.token <- struct{}{}
	}
}
