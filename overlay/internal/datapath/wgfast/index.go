package wgfast

import (
	"math/rand/v2"
	"sync"
)

// index finds what a message is for by the number that we gave to its sender.
// Safe for concurrent use.
type index struct {
	mu     sync.RWMutex // guards owners
	owners map[uint32]owner
}

// owner has a session, or none while its handshake is in progress.
type owner struct {
	peer    *Peer
	session *session
}

// add gives a peer an unpredictable index.
func (x *index) add(p *Peer) uint32 {
	x.mu.Lock()
	defer x.mu.Unlock()
	for {
		n := rand.Uint32()
		if _, used := x.owners[n]; !used {
			x.owners[n] = owner{peer: p}
			return n
		}
	}
}

// bind makes a number that of a session.
func (x *index) bind(s *session) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.owners[s.local] = owner{s.peer, s}
}

func (x *index) remove(n uint32) {
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.owners, n)
}

func (x *index) find(n uint32) owner {
	x.mu.RLock()
	defer x.mu.RUnlock()
	return x.owners[n]
}
