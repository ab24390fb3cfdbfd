package fq

// drr is deficit round robin in which members that have just become active go first (RFC 8290, section 4.2).
type drr[M any] struct{ sparse, bulk list[M] }

// member is the state of one flow or peer in a drr.
type member[M any] struct {
	value   M
	deficit int // bytes
	active  bool
	next    *member[M]
}

type list[M any] struct{ head, tail *member[M] }

func (l *list[M]) push(m *member[M]) {
	if l.head == nil {
		l.head = m
	} else {
		l.tail.next = m
	}
	l.tail = m
}

func (l *list[M]) pop() *member[M] {
	m := l.head
	l.head, m.next = m.next, nil
	return m
}

// activate adds a member as a sparse one, unless it is active. It keeps a negative deficit.
func (d *drr[M]) activate(m *member[M], quantum int) {
	if !m.active {
		m.active, m.deficit = true, min(m.deficit, 0)+quantum
		d.sparse.push(m)
	}
}

// current returns the member whose turn it is, nil if none is active.
func (d *drr[M]) current(quantum int) *member[M] {
	for {
		l := &d.sparse
		if l.head == nil {
			l = &d.bulk
		}
		if l.head == nil || l.head.deficit > 0 {
			return l.head
		}
		m := l.pop()
		m.deficit += quantum
		d.bulk.push(m)
	}
}

// skip passes over the current member, which has nothing to send, and reports whether it has left. A sparse member
// first waits for one round among the others: else it could come back as sparse at once, and starve them.
func (d *drr[M]) skip() (left bool) {
	if d.sparse.head == nil {
		d.bulk.pop().active = false
		return true
	}
	d.bulk.push(d.sparse.pop())
	return false
}
