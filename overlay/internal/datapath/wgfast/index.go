package wgfast

import (
	"math/rand/v2"
	"sync"
)

// indexTable maps the receiver index of a message to its peer and session. It is safe for concurrent use.
type indexTable struct {
	mu      sync.RWMutex // guards entries
	entries map[uint32]indexEntry
}

// indexEntry is the owner of an index. The session is nil while the handshake is in progress.
type indexEntry struct {
	peer    *Peer
	session *session
}

// add gives a peer an unpredictable index.
func (x *indexTable) add(p *Peer) uint32 {
	x.mu.Lock()
	defer x.mu.Unlock()
	for {
		index := rand.Uint32()
		if _, used := x.entries[index]; !used {
			x.entries[index] = indexEntry{peer: p}
			return index
		}
	}
}

// setSession attaches a session to its local index.
func (x *indexTable) setSession(s *session) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.entries[s.localIndex] = indexEntry{s.peer, s}
}

func (x *indexTable) remove(index uint32) {
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.entries, index)
}

func (x *indexTable) find(index uint32) indexEntry {
	x.mu.RLock()
	defer x.mu.RUnlock()
	return x.entries[index]
}
