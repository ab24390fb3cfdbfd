package fq

// drr is deficit round robin in which members that have just become active go first (RFC 8290, section 4.2).
// The lists sparse and bulk are the "new" and "old" lists of the RFC.
type drr[M any] struct{ sparse, bulk list[M] }

// member is the state of one flow or peer in a drr.
type member[M any] struct {
	value   M
	deficit int  // how many bytes the member may still send in its turn
	active  bool // the member is in one of the lists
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
	l.head = m.next
	m.next = nil
	return m
}

// activate appends an inactive member to the sparse list, and gives it a quantum. A negative deficit carries over.
func (d *drr[M]) activate(m *member[M], quantum int) {
	if !m.active {
		m.active = true
		m.deficit = min(m.deficit, 0) + quantum
		d.sparse.push(m)
	}
}

// current returns the member whose turn it is, or nil if no member is active. A member that has used up its deficit gets
// another quantum, and moves to the end of the bulk list.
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

// skip passes over the current member, which has nothing to send, and reports whether the member has become inactive.
// A sparse member first moves to the bulk list for one round. Otherwise it could come back as sparse at once, and starve
// the bulk members.
func (d *drr[M]) skip() (left bool) {
	if d.sparse.head == nil {
		d.bulk.pop().active = false
		return true
	}
	d.bulk.push(d.sparse.pop())
	return false
}
