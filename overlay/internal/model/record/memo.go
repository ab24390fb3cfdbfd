package record

import "sync"

// Memo lets the books of one mesh in one process share records, and the work of verifying their
// signatures. It forgets nothing: it is for simulations. Safe for concurrent use.
type Memo struct{ verified sync.Map }

// memoKey identifies a record by the hash of its bytes. The key includes the newest epoch of the book, because
// the result of a verification depends on the authority keys that the book knows.
type memoKey struct {
	sum   [32]byte
	epoch uint32
}

// Share makes the book use a Memo, which may be nil. Call it before the book is used.
func (b *Book) Share(m *Memo) { b.memo = m }

// recall returns the verified record from the Memo whose bytes have the hash sum, or nil.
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
