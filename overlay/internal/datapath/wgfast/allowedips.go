package wgfast

import (
	"iter"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/planetmesh/planetmesh/overlay/internal/model/lpm"
)

// allowedIPs is the cryptokey routing table (paper, section 2): the longest prefix decides which peer owns an
// address. The device sends the packets for an address to its owner, and accepts packets from that address from the
// owner. Unlike in the paper, further peers may share a prefix: the device also accepts their packets from the prefix.
//
// The zero value is empty. The table is safe for concurrent use.
type allowedIPs struct {
	mu     sync.RWMutex // guards the fields below
	owners lpm.Table[*Peer]
	shared map[netip.Prefix][]*Peer // further peers that may send from a prefix
}

// find returns the peer that owns an address, or nil if the address has no owner or is invalid.
func (t *allowedIPs) find(a netip.Addr) *Peer {
	t.mu.RLock()
	defer t.mu.RUnlock()
	p, _ := t.owners.Lookup(a)
	return p
}

// allows reports whether a peer may send from an address: the peer owns or shares the longest prefix that matches.
func (t *allowedIPs) allows(a netip.Addr, p *Peer) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	owner, ok := t.owners.Lookup(a)
	if !ok {
		return false
	}
	if owner == p {
		return true
	}
	prefix, _, _ := t.owners.LookupPrefix(netip.PrefixFrom(a, a.BitLen()))
	return slices.Contains(t.shared[prefix], p)
}

// Share replaces the set of peers that may send from a prefix in addition to its owner. Sharing a prefix does not
// share the longer prefixes within that prefix.
func (d *Device) Share(senders map[netip.Prefix][]Key) {
	shared := make(map[netip.Prefix][]*Peer, len(senders))
	for prefix, keys := range senders {
		for _, key := range keys {
			if p := d.peer(key); p != nil {
				shared[prefix] = append(shared[prefix], p)
			}
		}
	}
	d.allowedIPs.mu.Lock()
	defer d.allowedIPs.mu.Unlock()
	d.allowedIPs.shared = shared
}

// set gives a prefix to a peer, taking it from its current owner.
func (t *allowedIPs) set(prefix netip.Prefix, p *Peer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.owners.Insert(prefix, p)
}

// remove deletes a prefix if p owns it.
func (t *allowedIPs) remove(prefix netip.Prefix, p *Peer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if owner, _ := t.owners.Get(prefix); owner == p {
		t.owners.Delete(prefix)
	}
}

// removePeer deletes all prefixes of a peer.
func (t *allowedIPs) removePeer(p *Peer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var owned []netip.Prefix
	for prefix, owner := range t.owners.All() {
		if owner == p {
			owned = append(owned, prefix)
		}
	}
	for _, prefix := range owned {
		t.owners.Delete(prefix)
	}
}

// all is a snapshot of the prefixes and their owners.
func (t *allowedIPs) all() iter.Seq2[netip.Prefix, *Peer] {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return maps.All(maps.Collect(t.owners.All()))
}
