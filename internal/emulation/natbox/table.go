package natbox

import (
	"net/netip"
	"time"
)

// table holds the mappings of a NAT, and their filters. A filter remembers the destinations to which the inside socket has
// sent, and admits packets only from those. With endpoint-independent filtering, it remembers nothing and admits all.
//
// No timer removes expired entries. A lookup removes the expired mapping that it finds, and a full table is searched for
// all expired entries.
type table struct {
	options    Options
	mappings   map[key]*mapping    // for packets from inside
	public     map[socket]*mapping // the same mappings, for packets from outside
	entries    int                 // the number of mappings, and of the destinations that their filters know
	next       int                 // where choosePort has last looked for a free port, as an offset into the range of ports
	nextExpiry time.Time           // the earliest expiry that the last search of a full table has found
}

// key identifies the mapping of a packet from inside.
type key struct {
	protocol Protocol
	inside   netip.AddrPort
	remote   netip.AddrPort // the part of the destination on which Options.Mapping depends
}

// socket is a port at the public address.
type socket struct {
	protocol Protocol
	port     uint16
}

// mapping gives a socket inside its public port. sent is the filter of that port.
type mapping struct {
	key
	public socket
	last   time.Time                    // when traffic has last refreshed the mapping
	sent   map[netip.AddrPort]time.Time // the last refresh, by the part of a destination on which Options.Filtering depends
}

func newTable(o Options) table {
	return table{
		options: o, mappings: make(map[key]*mapping), public: make(map[socket]*mapping),
		next: firstDynamicPort - firstUserPort - 2, // The first search then begins at firstDynamicPort.
	}
}

// part returns the part of an endpoint that matters under d: all of it, only its address, or nothing.
func (d Dependence) part(a netip.AddrPort) netip.AddrPort {
	switch d {
	case AddressAndPortDependent:
		return a
	case AddressDependent:
		return netip.AddrPortFrom(a.Addr(), 0)
	}
	return netip.AddrPort{}
}

// The timeouts that are not configurable. The table tracks no TCP state, so every connection counts as established.
const (
	timeoutICMP = time.Minute                 // RFC 5508, REQ-2
	timeoutTCP  = 2*time.Hour + 4*time.Minute // RFC 5382, REQ-5
)

func (t *table) timeout(p Protocol) time.Duration {
	switch p {
	case ICMP:
		return timeoutICMP
	case TCP:
		return timeoutTCP
	}
	return t.options.Timeout
}

// expired reports whether an entry that was last refreshed at the time last has timed out.
func (t *table) expired(p Protocol, last, now time.Time) bool { return now.Sub(last) > t.timeout(p) }

// byPublicPort returns the mapping that has a public port, or nil if the port is free. It removes an expired mapping.
func (t *table) byPublicPort(s socket, now time.Time) *mapping {
	m := t.public[s]
	if m != nil && t.expired(s.protocol, m.last, now) {
		t.remove(m)
		return nil
	}
	return m
}

// find returns the mapping for a packet from inside, nil if there is none yet.
func (t *table) find(f Flow, now time.Time) *mapping {
	m := t.mappings[key{f.Protocol, f.From, t.options.Mapping.part(f.To)}]
	if m == nil {
		return nil
	}
	return t.byPublicPort(m.public, now) // m itself, or nil if m has expired
}

// open creates or refreshes the mapping for a packet from inside, and opens the mapping's filter for the packet's
// destination. It returns nil if the table is full or no port is free.
func (t *table) open(f Flow, now time.Time) *mapping {
	m := t.find(f, now)
	if m == nil {
		if m = t.add(f, now); m == nil {
			return nil
		}
	}
	if t.options.Filtering != EndpointIndependent {
		to := t.options.Filtering.part(f.To)
		if _, known := m.sent[to]; !known {
			if !t.makeRoom(now) {
				return nil
			}
			t.entries++
		}
		m.sent[to] = now
	}
	m.last = now
	return m
}

// add creates the mapping for a packet from inside. It returns nil if the table is full or no port is free.
func (t *table) add(f Flow, now time.Time) *mapping {
	if !t.makeRoom(now) {
		return nil
	}
	s, ok := t.choosePort(socket{f.Protocol, f.From.Port()}, now)
	if !ok {
		return nil
	}
	m := &mapping{
		key: key{f.Protocol, f.From, t.options.Mapping.part(f.To)}, public: s, last: now,
		sent: make(map[netip.AddrPort]time.Time),
	}
	t.mappings[m.key] = m
	t.public[s] = m
	t.entries++
	return m
}

// admits reports whether the filter of a mapping admits a packet from outside. With InboundRefresh, an admitted packet
// refreshes the mapping and the filter's entry.
func (t *table) admits(m *mapping, from netip.AddrPort, now time.Time) bool {
	if t.options.Filtering != EndpointIndependent {
		from = t.options.Filtering.part(from)
		at, sent := m.sent[from]
		if !sent || t.expired(m.protocol, at, now) {
			return false
		}
		if t.options.InboundRefresh {
			m.sent[from] = now
		}
	}
	if t.options.InboundRefresh {
		m.last = now
	}
	return true
}

func (t *table) remove(m *mapping) {
	delete(t.mappings, m.key)
	delete(t.public, m.public)
	t.entries -= 1 + len(m.sent)
}

// makeRoom reports whether one more entry fits. If the table is full, makeRoom first removes all expired entries.
// That search is slow, so makeRoom does not repeat it before nextExpiry.
func (t *table) makeRoom(now time.Time) bool {
	if t.entries < t.options.Limit {
		return true
	}
	if now.Before(t.nextExpiry) {
		return false
	}
	t.nextExpiry = now.Add(timeoutTCP) // noteExpiry lowers this time.
	for _, m := range t.mappings {
		if t.expired(m.protocol, m.last, now) {
			t.remove(m)
			continue
		}
		t.noteExpiry(m.protocol, m.last)
		for to, at := range m.sent {
			if t.expired(m.protocol, at, now) {
				delete(m.sent, to)
				t.entries--
				continue
			}
			t.noteExpiry(m.protocol, at)
		}
	}
	return t.entries < t.options.Limit
}

// noteExpiry moves nextExpiry to the expiry of an entry that was last refreshed at the time last, if that is earlier.
func (t *table) noteExpiry(p Protocol, last time.Time) {
	if end := last.Add(t.timeout(p)); end.Before(t.nextExpiry) {
		t.nextExpiry = end
	}
}

// The ranges of ports (RFC 6335, section 6). The search for a free port begins in the dynamic range.
const (
	firstUserPort    = 1024  // the first port that is not for well-known services
	firstDynamicPort = 49152 // the first port that is for any purpose
	endPorts         = 1 << 16
)

// choosePort returns the public port for a socket whose own port is want, as Options.Ports says. It returns false if no
// port is free. The port zero is never used.
func (t *table) choosePort(want socket, now time.Time) (socket, bool) {
	if t.options.Ports != ChangePorts && want.port != 0 {
		switch m := t.byPublicPort(want, now); {
		case m == nil:
			return want, true
		case t.options.Ports == SeizePorts:
			t.remove(m)
			return want, true
		}
	}
	// Search round-robin for a free port. The port keeps the parity of want, and is below 1024 only if want is
	// (RFC 4787, REQ-3 and REQ-4). The search therefore takes steps of 2 through one of two ranges.
	begin, span := firstUserPort, endPorts-firstUserPort
	if want.port < firstUserPort {
		begin, span = 0, firstUserPort
	}
	for range span / 2 {
		t.next = (t.next + 2) % (endPorts - firstUserPort) // The modulus is a multiple of both spans.
		evenPort := uint16(begin+t.next%span) &^ 1         // The sum is below 1<<16.
		s := socket{want.protocol, evenPort | want.port&1}
		if s.port != 0 && s.port != want.port && t.byPublicPort(s, now) == nil {
			return s, true
		}
	}
	return socket{}, false
}
