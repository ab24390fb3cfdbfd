package record

import (
	"crypto/sha256"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Gossip can lose a record, so peers also compare their books (anti-entropy). Equal results of Summary show that two books
// agree. Otherwise one peer sends its Digest, and the other calls Newer to find the records that must be exchanged.

// DigestEntry names the version of a record that a gateway has.
type DigestEntry struct {
	ID    trust.GatewayID
	Order Order
	Hash  [16]byte // the first half of BodyHash
}

func (r *Record) digest() DigestEntry {
	return DigestEntry{ID: r.ID, Order: r.Order(), Hash: [16]byte(r.BodyHash[:16])}
}

// Digest returns an entry for every replicated record, ascending by gateway ID.
func (b *Book) Digest() []DigestEntry { return b.digest((*Record).digest) }

func (b *Book) digest(entryOf func(*Record) DigestEntry) []DigestEntry {
	records := b.replicated()
	out := make([]DigestEntry, len(records))
	for i, r := range records {
		out[i] = entryOf(r)
	}
	return out
}

// Summary returns a hash that is equal for two books exactly if they hold the same replicated records.
func (b *Book) Summary() [32]byte {
	return b.summarise(&b.summary, "records", func(r *Record) [32]byte { return r.BodyHash })
}

// summarise returns the hash of the hashes of all replicated records, and keeps it in cached.
func (b *Book) summarise(cached **[32]byte, label string, hashOf func(*Record) [32]byte) [32]byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	if *cached == nil {
		all := make([]byte, 0, len(b.entries)*(len(trust.GatewayID{})+sha256.Size))
		for _, r := range b.sorted {
			if b.replicates(r) {
				hash := hashOf(r)
				all = append(append(all, r.ID[:]...), hash[:]...)
			}
		}
		*cached = new(trust.Hash(label, all))
	}
	return **cached
}

// Newer compares the book with a peer's digest. send has the records that the peer lacks or has in an older version.
// want has the gateways whose records the book lacks or has in an older version.
func (b *Book) Newer(theirs []DigestEntry) (send []*Record, want []trust.GatewayID) {
	return b.newer(theirs, (*Record).digest)
}

func (b *Book) newer(theirs []DigestEntry, entryOf func(*Record) DigestEntry) (send []*Record, want []trust.GatewayID) {
	unmatched := make(map[trust.GatewayID]DigestEntry, len(theirs)) // the peer's entries without a record in the book so far
	for _, d := range theirs {
		unmatched[d.ID] = d
	}
	for _, r := range b.replicated() {
		d, ok := unmatched[r.ID]
		delete(unmatched, r.ID)
		mine := entryOf(r)
		switch c := mine.Order.Compare(d.Order); {
		case ok && mine.Hash == d.Hash:
		case !ok, c > 0:
			send = append(send, r)
		case c < 0:
			want = append(want, r.ID)
		default:
			// The gateway has signed two different records with the same order. Both sides need both records.
			send = append(send, r)
			want = append(want, r.ID)
		}
	}
	for _, d := range theirs {
		if _, missing := unmatched[d.ID]; missing {
			want = append(want, d.ID)
		}
	}
	return send, want
}
