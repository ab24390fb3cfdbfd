package gossip

import (
	"cmp"
	"math"
	"slices"
	"sync"
	"time"
)

// broadcastLife is how long a message stays queued after it was first sent. A single message is done within a second.
// After a mass start, there are as many messages as gateways. Without this limit they would be sent for minutes,
// long after anti-entropy has delivered them everywhere.
const broadcastLife = 10 * time.Second

// longestWait is how long a message waits for its first turn, which newer messages delay at an overloaded gateway.
const longestWait = 30 * time.Second

// queue holds the messages that are being spread. Each message is sent several times, and the messages that were sent
// least often go first. The zero value is empty.
type queue struct {
	mu   sync.Mutex   // guards list
	list []*broadcast // ascending by sent; a new message goes to the front
}

type broadcast struct {
	key   string
	b     []byte
	sent  int       // how often the message was sent
	since time.Time // when the message was first sent, or else when a packet first lacked room for it
}

// add queues a message, in place of an earlier message with the same key. If the queue is full, add drops the last
// message, which has been sent most often.
func (q *queue) add(key string, b []byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.list = slices.DeleteFunc(q.list, func(old *broadcast) bool { return old.key == key })
	kept := q.list[:min(len(q.list), maxQueuedBroadcasts-1)]
	q.list = slices.Insert(kept, 0, &broadcast{key: key, b: b})
}

func (q *queue) len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.list)
}

// take returns the messages for one packet with room bytes, and counts them as sent. Each message also needs
// broadcastOverhead bytes. A message leaves the queue once it was taken as often as limit says for its
// length, or after broadcastLife.
func (q *queue) take(room int, limit func(length int) int, now time.Time) (messages [][]byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, m := range q.list {
		if m.since.IsZero() {
			m.since = now
		}
		if len(messages) == maxMessages || room < len(m.b)+broadcastOverhead {
			continue
		}
		room -= len(m.b) + broadcastOverhead
		messages = append(messages, m.b)
		m.sent++
		if m.sent == 1 {
			m.since = now
		}
	}
	q.list = slices.DeleteFunc(q.list, func(m *broadcast) bool {
		age := now.Sub(m.since)
		expired := m.sent > 0 && age > broadcastLife || age > longestWait
		return m.sent >= limit(len(m.b)) || expired
	})
	slices.SortStableFunc(q.list, func(a, b *broadcast) int { return cmp.Compare(a.sent, b.sent) })
	return messages
}

// retransmitLimit returns how many times each member sends a message, so that all members receive it.
// As in memberlist, the number grows with the logarithm of the number of members.
//
// A long message, such as a record, gets no more copies than ln(members) + spareCopies. It then misses a member with a
// probability of e^-spareCopies, and anti-entropy repairs that.
func retransmitLimit(multiplier, members, length int) int {
	const longMessage, spareCopies = 512, 5
	copies := multiplier * int(math.Ceil(math.Log10(float64(members+1))))
	if length < longMessage {
		return copies
	}
	return min(copies, int(math.Round(math.Log(float64(members+1))))+spareCopies)
}
