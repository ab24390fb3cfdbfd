package simulated

import (
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"sync"
	"time"
)

// never is the end of an operation without a result. Such a write may take effect at any later time.
const never = math.MaxInt

// operation is a Get or a Put. Its times count the events of the history.
type operation struct {
	key, value string
	write      bool
	began      int
	ended      int
}

// history records the operations of all clients. Each write has a value of its own.
type history struct {
	mu         sync.Mutex
	events     int
	operations []*operation
}

func (h *history) begin(key string, write bool) *operation {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.events++
	op := &operation{key: key, write: write, began: h.events, ended: never}
	if write { // the checksum keeps the order of the values from following that of the writes
		at := fmt.Sprint(time.Now().Format("04:05.000"), "/", h.events)
		op.value = fmt.Sprintf("%08x at %s", crc32.ChecksumIEEE([]byte(at)), at)
	}
	h.operations = append(h.operations, op)
	return op
}

func (h *history) end(op *operation, value string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil {
		h.events++
		op.value = value
		op.ended = h.events
	}
}

func (h *history) succeeded() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(h.operations), func(op *operation) bool { return op.ended == never }))
}

// check reports whether each key is linearizable, by the test of Gibbons and Korach (1997) for unique values.
// A value's write and its reads form a cluster. No two clusters may each have an operation that precedes an operation of the other.
func (h *history) check() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	type name struct{ key, value string }
	type cluster struct{ written, firstEnd, lastBegin int }
	clusters := make(map[name]*cluster)
	for _, op := range h.operations {
		clusters[name{op.key, ""}] = new(cluster) // the empty value precedes everything
		if op.write {
			clusters[name{op.key, op.value}] = &cluster{written: op.began, firstEnd: op.ended, lastBegin: op.began}
		}
	}
	for _, op := range h.operations {
		if op.write || op.ended == never {
			continue
		}
		c := clusters[name{op.key, op.value}]
		if c == nil || op.ended < c.written {
			return fmt.Errorf("%s: a client has read %q, which no client had written", op.key, op.value)
		}
		c.firstEnd = min(c.firstEnd, op.ended)
		c.lastBegin = max(c.lastBegin, op.began)
	}
	for a, first := range clusters {
		for b, second := range clusters {
			if a != b && a.key == b.key && first.firstEnd < second.lastBegin && second.firstEnd < first.lastBegin {
				return fmt.Errorf("%s is not linearizable: each of %q and %q is seen after the other", a.key, a.value, b.value)
			}
		}
	}
	return nil
}
