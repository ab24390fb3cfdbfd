package wgfast

import (
	"iter"
	"maps"
	"net/netip"
	"slices"
	"sync"
)

// routes says which peer an address belongs to: that with the longest prefix. A
// mesh has few lengths of prefixes, and each costs a look into a map. Safe for
// concurrent use.
type routes struct {
	mu     sync.RWMutex // guards the rest
	owners map[netip.Prefix]*Peer
	shared map[netip.Prefix][]*Peer // who may send from there too
	count  [2][129]int              // prefixes by family and length
	sizes  [2][]int                 // lengths in use, descending
}

func family(a netip.Addr) int {
	if a.Is4() {
		return 0
	}
	return 1
}

// find returns nil if nobody owns the address, or it is not valid.
func (r *routes) find(a netip.Addr) *Peer {
	r.mu.RLock()
	defer r.mu.RUnlock()
	_, p := r.findLocked(a)
	return p
}

func (r *routes) findLocked(a netip.Addr) (netip.Prefix, *Peer) {
	for _, bits := range r.sizes[family(a)] {
		if prefix, err := a.Prefix(bits); err == nil {
			if p := r.owners[prefix]; p != nil {
				return prefix, p
			}
		}
	}
	return netip.Prefix{}, nil
}

// allows reports whether a peer may send from an address.
func (r *routes) allows(a netip.Addr, p *Peer) bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	prefix, owner := r.findLocked(a)
	return owner == p || slices.Contains(r.shared[prefix], p)
}

// Share says which peers may send from a prefix besides the one that has it: all of them,
// each time. A longer prefix within it is not shared with it.
func (d *Device) Share(senders map[netip.Prefix][]Key) {
	shared := make(map[netip.Prefix][]*Peer, len(senders))
	for prefix, keys := range senders {
		for _, key := range keys {
			if p := d.peer(key); p != nil {
				shared[prefix] = append(shared[prefix], p)
			}
		}
	}
	d.routes.mu.Lock()
	defer d.routes.mu.Unlock()
	d.routes.shared = shared
}

// set gives a prefix to a peer, whoever has it.
func (r *routes) set(prefix netip.Prefix, p *Peer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.owners[prefix] == nil {
		r.addLocked(prefix, 1)
	}
	r.owners[prefix] = p
}

// remove takes a prefix away from a peer, if it has it.
func (r *routes) remove(prefix netip.Prefix, p *Peer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if p != nil && r.owners[prefix] == p {
		delete(r.owners, prefix)
		r.addLocked(prefix, -1)
	}
}

// forget takes everything away from a peer.
func (r *routes) forget(p *Peer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.owners, func(prefix netip.Prefix, owner *Peer) bool {
		if owner == p {
			r.addLocked(prefix, -1)
		}
		return owner == p
	})
}

func (r *routes) addLocked(prefix netip.Prefix, n int) {
	f := family(prefix.Addr())
	count := &r.count[f][prefix.Bits()]
	before := *count > 0
	if *count += n; before == (*count > 0) {
		return
	}
	r.sizes[f] = r.sizes[f][:0]
	for bits, n := range slices.Backward(r.count[f][:]) {
		if n > 0 {
			r.sizes[f] = append(r.sizes[f], bits)
		}
	}
}

// all are the prefixes and their owners.
func (r *routes) all() iter.Seq2[netip.Prefix, *Peer] {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return maps.All(maps.Clone(r.owners))
}
