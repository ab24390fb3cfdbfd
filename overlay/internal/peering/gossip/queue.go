package gossip

import (
	"cmp"
	"math"
	"slices"
	"sync"
	"time"
)

// broadcastLife is how long a message is sent, from the first time on. One alone
// is done within a second. After a mass start there are as many as gateways, and
// without an end by time they would be sent for minutes, long after anti-entropy
// has brought them everywhere.
const broadcastLife = 10 * time.Second

// queue holds the messages that are being spread. The zero value is empty.
type queue struct {
	mu   sync.Mutex   // guards list
	list []*broadcast // those sent least often first, of them the newest
}

type broadcast struct {
	key   string
	b     []byte
	sent  int
	since time.Time // of the first time
}

// add puts a message in the place of an earlier one with its key. If there are
// too many then, one of those sent most often goes.
func (q *queue) add(key string, b []byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.list = slices.DeleteFunc(q.list, func(old *broadcast) bool { return old.key == key })
	q.list = slices.Insert(q.list[:min(len(q.list), maxQueuedBroadcasts-1)], 0, &broadcast{key: key, b: b})
}

func (q *queue) len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.list)
}

// take returns messages for one packet that has room for so many bytes,
// broadcastOverhead for each message included. One that was taken limit times is done.
func (q *queue) take(room, limit int, now time.Time) (messages [][]byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, m := range q.list {
		if len(messages) == maxMessages || room < len(m.b)+broadcastOverhead {
			continue
		}
		room -= len(m.b) + broadcastOverhead
		messages = append(messages, m.b)
		if m.sent++; m.sent == 1 {
			m.since = now
		}
	}
	q.list = slices.DeleteFunc(q.list, func(m *broadcast) bool {
		return m.sent >= limit || m.sent > 0 && now.Sub(m.since) > broadcastLife
	})
	slices.SortStableFunc(q.list, func(a, b *broadcast) int { return cmp.Compare(a.sent, b.sent) })
	return messages
}

// often is how many times each member sends a message so that all hear of it:
// with the logarithm of members, as memberlist does.
func often(times, members int) int {
	return times * int(math.Ceil(math.Log10(float64(members+1))))
}
