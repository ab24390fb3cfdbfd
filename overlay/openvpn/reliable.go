package openvpn

import (
	"slices"
	"time"
)

// reliable is OpenVPN's reliability layer, which makes a byte stream out of the control packets of one key. It numbers
// and retransmits outgoing messages, and orders and acknowledges incoming messages. It does no I/O and is not safe for
// concurrent use.
type reliable struct {
	nextID   uint32     // the id of the next outgoing message
	inFlight []*message // the messages that the peer has not acknowledged, ascending by id

	expect     uint32            // the id of the incoming message that is delivered next
	outOfOrder map[uint32][]byte // the payloads that wait for an earlier message, by id
	unacked    []uint32          // the ids that have arrived, and that this side has not acknowledged yet
}

// message is an outgoing control message.
type message struct {
	id        uint32
	op        uint8
	payload   []byte
	due       time.Time     // when the message is sent next
	interval  time.Duration // the retransmission timeout after that
	laterAcks int           // acknowledgements of later messages since the last transmission
}

const (
	// sendWindow fits the receive buffer of every version of OpenVPN.
	sendWindow = 4
	// receiveWindow is how far ahead of the expected id a message may be.
	receiveWindow = 12
	// firstRetry is the first retransmission timeout, which doubles up to maxRetry. OpenVPN begins with 2 s and has no
	// limit. At 10 % loss, these values halve the time of a handshake.
	firstRetry = time.Second
	maxRetry   = 4 * time.Second
	// fastRetransmitAcks is how many acknowledgements of later messages cause an immediate retransmission.
	fastRetransmitAcks = 3
	// maxAckBacklog bounds unacked; a peer has no more than its window in flight.
	maxAckBacklog = 64
	// acksPerMessage is how many acknowledgements are piggybacked on a message.
	acksPerMessage = 4
)

// hasRoom reports whether another message may be sent.
func (r *reliable) hasRoom() bool { return len(r.inFlight) < sendWindow }

// idle reports whether everything sent was acknowledged.
func (r *reliable) idle() bool { return len(r.inFlight) == 0 }

// push puts a message in flight. It keeps the payload.
func (r *reliable) push(op uint8, payload []byte, now time.Time) {
	r.inFlight = append(r.inFlight, &message{id: r.nextID, op: op, payload: payload, due: now, interval: firstRetry})
	r.nextID++
}

// acked takes an acknowledgement and reports whether it was new.
func (r *reliable) acked(id uint32, now time.Time) bool {
	at := slices.IndexFunc(r.inFlight, func(m *message) bool { return m.id == id })
	if at < 0 {
		return false
	}
	// The earlier messages are still unacknowledged, and may be lost. This is the fast retransmit of TCP.
	for _, m := range r.inFlight[:at] {
		m.laterAcks++
		if m.laterAcks == fastRetransmitAcks {
			m.due = now
		}
	}
	r.inFlight = slices.Delete(r.inFlight, at, at+1)
	return true
}

// repeatNow makes everything in flight due.
func (r *reliable) repeatNow(now time.Time) {
	for _, m := range r.inFlight {
		m.due = now
	}
}

// receive takes an incoming message. ready has the payloads that can be delivered in order, and isNew is false for a
// duplicate. ok is false if the message is beyond the receive window; such a message is not acknowledged.
func (r *reliable) receive(id uint32, payload []byte) (ready [][]byte, isNew, ok bool) {
	ahead := id - r.expect // wraps around, so an earlier id gives a negative int32
	if int32(ahead) < 0 {  // the message was delivered before, so its acknowledgement was lost
		r.acknowledge(id)
		return nil, false, true
	}
	if ahead >= receiveWindow {
		return nil, false, false
	}
	r.acknowledge(id)
	if _, dup := r.outOfOrder[id]; dup {
		return nil, false, true
	}
	if r.outOfOrder == nil {
		r.outOfOrder = map[uint32][]byte{}
	}
	r.outOfOrder[id] = append([]byte(nil), payload...)
	for {
		p, here := r.outOfOrder[r.expect]
		if !here {
			return ready, true, true
		}
		delete(r.outOfOrder, r.expect)
		r.expect++
		ready = append(ready, p)
	}
}

// acknowledge queues the acknowledgement of an incoming message for takeAcks.
func (r *reliable) acknowledge(id uint32) {
	if !slices.Contains(r.unacked, id) && len(r.unacked) < maxAckBacklog {
		r.unacked = append(r.unacked, id)
	}
}

// takeAcks removes up to n acknowledgements for a packet.
func (r *reliable) takeAcks(n int) []uint32 {
	n = min(n, len(r.unacked))
	acks := slices.Clone(r.unacked[:n])
	r.unacked = slices.Delete(r.unacked, 0, n)
	return acks
}

// takeDue returns the messages to send now, and schedules their retransmission.
func (r *reliable) takeDue(now time.Time) []*message {
	var due []*message
	for _, m := range r.inFlight {
		if now.Before(m.due) {
			continue
		}
		m.due = now.Add(m.interval)
		m.interval = min(2*m.interval, maxRetry)
		m.laterAcks = 0
		due = append(due, m)
	}
	return due
}

// nextDue returns when the next message is due, or the zero time if no message is in flight.
func (r *reliable) nextDue() time.Time {
	var next time.Time
	for _, m := range r.inFlight {
		next = earlier(next, m.due)
	}
	return next
}
