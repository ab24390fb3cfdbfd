package record

import "sync"

// Memo lets the books of one mesh in one process share records, and the work of verifying their
// signatures. It forgets nothing: it is for simulations. Safe for concurrent use.
type Memo struct{ verified sync.Map }

// memoKey has the epoch, for what holds depends on which authorities a book knows.
type memoKey struct {
	sum   [32]byte
	epoch uint32
}

// Share must be called before the book is used. nil shares nothing.
func (b *Book) Share(m *Memo) { b.memo = m }

func (b *Book) recall(sum [32]byte) *Record {
	if b.memo == nil {
		return nil
	}
	known, _ := b.memo.verified.Load(memoKey{sum, b.root.Epoch()})
	r, _ := known.(*Record)
	return r
}

func (b *Book) remember(r *Record) {
	if b.memo != nil {
		b.memo.verified.Store(memoKey{r.sum, b.root.Epoch()}, r)
	}
}
