package openvpn

import (
	"maps"
	"net/netip"
	"slices"
	"time"
)

// leases assigns the dynamic addresses of a Server's pool. It works with slots: a slot is the number of a client's place
// in the pool, and stands for one IPv4 and one IPv6 address. Leases belong to the common names of certificates.
// A name gets its last address again, and that address goes to another name only when no unused address is left.
// leases is not safe for concurrent use.
type leases struct {
	pool     Pool
	bySlot   map[int]lease
	reserved map[int]bool // the slots of addresses that a ClientConfig assigns; they are never leased
	// anonymous assigns the first free address whatever the name is, as OpenVPN does with --duplicate-cn.
	anonymous bool
}

// lease records which name has or last had a slot.
type lease struct {
	name     string
	inUse    bool
	fixed    bool // no other name gets the address; see Replacement.FixedLeases
	released time.Time
}

func newLeases(pool Pool, previous map[string]netip.Addr) *leases {
	l := &leases{pool: pool, bySlot: make(map[int]lease)}
	for _, name := range slices.Sorted(maps.Keys(previous)) {
		l.restore(Lease{Name: name, Address: previous[name]}, false)
	}
	return l
}

// restore records a lease of an earlier run. It skips an address outside the pool.
func (l *leases) restore(previous Lease, fixed bool) {
	first, last := l.pool.slots()
	if slot := l.pool.slotOf(previous.Address); slot >= first && slot <= last {
		l.bySlot[slot] = lease{name: previous.Name, fixed: fixed}
	}
}

// forget frees the dynamic address that a name had.
func (l *leases) forget(name string) {
	maps.DeleteFunc(l.bySlot, func(_ int, held lease) bool { return held.name == name && !held.inUse })
}

// reserve keeps the fixed addresses of clients out of the pool.
func (l *leases) reserve(clients map[string]ClientConfig) {
	l.reserved = make(map[int]bool)
	for _, c := range clients {
		for _, a := range []netip.Addr{c.Address, c.Address6} {
			if slot := l.pool.slotOf(a); slot >= 0 {
				l.reserved[slot] = true
			}
		}
	}
}

// acquire returns a slot for a name, or -1 if all slots are in use.
func (l *leases) acquire(name string) int {
	slot := l.choose(name)
	if slot >= 0 {
		l.bySlot[slot] = lease{name: name, inUse: true, fixed: l.bySlot[slot].fixed}
	}
	return slot
}

// nextAddress6 returns the IPv6 address of the slot that acquire would return. It is invalid if there is none.
func (l *leases) nextAddress6(name string) netip.Addr {
	if slot := l.choose(name); slot >= 0 {
		return l.pool.address6(slot)
	}
	return netip.Addr{}
}

// choose returns the slot for a name, or -1 if none is available. It prefers the name's own last slot, then the lowest
// unused slot, and then the slot that was released longest ago.
func (l *leases) choose(name string) int {
	// Among the slots that had a lease, look for the name's own slot, and note the slot that was released longest ago.
	oldest := -1
	for _, slot := range slices.Sorted(maps.Keys(l.bySlot)) {
		switch held := l.bySlot[slot]; {
		case held.inUse || l.reserved[slot]: // not available
		case l.anonymous: // names do not count, so the second loop decides
		case held.name == name:
			return slot
		case held.fixed: // kept for another name
		case oldest < 0 || held.released.Before(l.bySlot[oldest].released):
			oldest = slot
		}
	}
	// Look for a slot that never had a lease. With anonymous leases, any free slot will do.
	first, last := l.pool.slots()
	for slot := first; slot <= last; slot++ {
		held, known := l.bySlot[slot]
		reusable := l.anonymous && !held.inUse
		if (!known || reusable) && !l.reserved[slot] {
			return slot
		}
	}
	return oldest
}

// release marks a slot as not in use, and remembers its name. It ignores a slot without a lease, such as -1.
func (l *leases) release(slot int) {
	if held, found := l.bySlot[slot]; found {
		l.bySlot[slot] = lease{name: held.name, fixed: held.fixed, released: time.Now()}
	}
}

// Lease is a dynamic address that a name has or last had.
type Lease struct {
	Name              string
	Address, Address6 netip.Addr // Address6 is invalid without Pool.Subnet6
}

// list returns the leases in the order of their addresses, without the reserved slots.
func (l *leases) list() (out []Lease) {
	for _, slot := range slices.Sorted(maps.Keys(l.bySlot)) {
		if !l.reserved[slot] {
			out = append(out, Lease{l.bySlot[slot].name, l.pool.address(slot), l.pool.address6(slot)})
		}
	}
	return out
}
