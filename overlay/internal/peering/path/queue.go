package path

import (
	"cmp"
	"container/heap"
)

// queue is a priority queue whose elements store their own position, so a changed element is moved without a
// search. The order is total, which makes simulations repeatable. The zero value is an empty queue.
type queue[T queued[T]] []T

// queued is the constraint on the elements of a queue.
type queued[T any] interface {
	// before is a total order.
	before(T) bool
	// position points to the element's index in the queue plus one, or to 0 if the element is in no queue.
	position() *int
}

// set inserts x, or moves x after its key has changed. No other element may have changed.
func (q *queue[T]) set(x T) {
	if pos := *x.position(); pos > 0 {
		heap.Fix((*heapOf[T])(q), pos-1)
		return
	}
	heap.Push((*heapOf[T])(q), x)
}

// remove removes x if x is in the queue. The key of x may have changed.
func (q *queue[T]) remove(x T) {
	if pos := *x.position(); pos > 0 {
		heap.Remove((*heapOf[T])(q), pos-1)
	}
}

// first returns the first element, or false if the queue is empty.
func (q queue[T]) first() (x T, ok bool) {
	if len(q) == 0 {
		return x, false
	}
	return q[0], true
}

// heapOf implements heap.Interface for a queue.
type heapOf[T queued[T]] []T

func (h heapOf[T]) Len() int           { return len(h) }
func (h heapOf[T]) Less(i, j int) bool { return h[i].before(h[j]) }

func (h heapOf[T]) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	*h[i].position() = i + 1
	*h[j].position() = j + 1
}

func (h *heapOf[T]) Push(x any) {
	e := x.(T)
	*h = append(*h, e)
	*e.position() = len(*h)
}

func (h *heapOf[T]) Pop() any {
	n := len(*h) - 1
	e := (*h)[n]
	clear((*h)[n:])
	*h = (*h)[:n]
	*e.position() = 0
	return e
}

// before orders the timer queue by deadline.
func (pe *peer) before(other *peer) bool {
	return cmp.Or(pe.deadline.Compare(other.deadline), pe.id.Compare(other.id)) < 0
}

func (pe *peer) position() *int { return &pe.queuePos }

// before orders the checklist. The address whose last check is longest ago comes first, so the addresses take turns.
// Among addresses without a check, the better source comes first.
func (a *address) before(b *address) bool {
	return cmp.Or(a.lastTry.Compare(b.lastTry), cmp.Compare(a.source, b.source), a.created.Compare(b.created),
		a.peer.id.Compare(b.peer.id), a.via.Compare(b.via)) < 0
}

func (a *address) position() *int { return &a.queuePos }
