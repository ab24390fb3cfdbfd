package natbox

import (
	"net/netip"
	"time"
)

// table is what a NAT remembers.
type table struct {
	options  Options
	mappings map[key]*mapping
	public   map[socket]*mapping
	entries  int       // mappings, and destinations that their filters know
	next     int       // counts through the ports
	calm     time.Time // no entry ends before this
}

// key is what a mapping depends on.
type key struct {
	protocol Protocol
	inside   netip.AddrPort
	remote   netip.AddrPort // as far as the mapping depends on it
}

// socket is a port at the public address.
type socket struct {
	protocol Protocol
	port     uint16
}

type mapping struct {
	key
	public socket
	last   time.Time                    // traffic that prolongs it
	sent   map[netip.AddrPort]time.Time // to whom, as far as the filter depends on it
}

func newTable(o Options) table {
	return table{
		options: o, mappings: make(map[key]*mapping), public: make(map[socket]*mapping),
		next: firstPort - freePorts - 2,
	}
}

// part is what of an address and port something depends on.
func (d Dependence) part(a netip.AddrPort) netip.AddrPort {
	switch d {
	case AddressAndPortDependent:
		return a
	case AddressDependent:
		return netip.AddrPortFrom(a.Addr(), 0)
	}
	return netip.AddrPort{}
}

// Timeouts that are not configured. TCP is not followed, so that every connection counts as an established one.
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

// ended reports whether an entry that was last used at some time has ended.
func (t *table) ended(p Protocol, last, now time.Time) bool { return now.Sub(last) > t.timeout(p) }

// at returns the mapping that has a public port, nil if it is free.
func (t *table) at(s socket, now time.Time) *mapping {
	m := t.public[s]
	if m != nil && t.ended(s.protocol, m.last, now) {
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
	return t.at(m.public, now)
}

// open returns the mapping for a packet from inside, prolonged, and lets answers in; nil if there is no room.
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
			if !t.room(now) {
				return nil
			}
			t.entries++
		}
		m.sent[to] = now
	}
	m.last = now
	return m
}

func (t *table) add(f Flow, now time.Time) *mapping {
	if !t.room(now) {
		return nil
	}
	s, ok := t.choose(socket{f.Protocol, f.From.Port()}, now)
	if !ok {
		return nil
	}
	m := &mapping{
		key: key{f.Protocol, f.From, t.options.Mapping.part(f.To)}, public: s, last: now,
		sent: make(map[netip.AddrPort]time.Time),
	}
	t.mappings[m.key], t.public[s] = m, m
	t.entries++
	return m
}

// admits reports whether a packet from outside may use a mapping.
func (t *table) admits(m *mapping, from netip.AddrPort, now time.Time) bool {
	if t.options.Filtering != EndpointIndependent {
		from = t.options.Filtering.part(from)
		at, sent := m.sent[from]
		if !sent || t.ended(m.protocol, at, now) {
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

// room reports whether one more entry fits, and makes room where something has ended.
func (t *table) room(now time.Time) bool {
	if t.entries < t.options.Limit {
		return true
	}
	if now.Before(t.calm) {
		return false
	}
	t.calm = now.Add(timeoutTCP)
	for _, m := range t.mappings {
		if t.ended(m.protocol, m.last, now) {
			t.remove(m)
			continue
		}
		t.quiet(m.protocol, m.last)
		for to, at := range m.sent {
			if t.ended(m.protocol, at, now) {
				delete(m.sent, to)
				t.entries--
				continue
			}
			t.quiet(m.protocol, at)
		}
	}
	return t.entries < t.options.Limit
}

// quiet notes that an entry does not end before its time.
func (t *table) quiet(p Protocol, last time.Time) {
	if end := last.Add(t.timeout(p)); end.Before(t.calm) {
		t.calm = end
	}
}

// The ranges of ports (RFC 6335, section 6): choosing begins with the dynamic one.
const (
	freePorts = 1024  // the first that is not for well-known services
	firstPort = 49152 // the first that is for any purpose
	endPorts  = 1 << 16
)

// choose returns a free port for the one that is used inside; false if there is none. Zero is never used.
func (t *table) choose(want socket, now time.Time) (socket, bool) {
	if t.options.Ports != ChangePorts && want.port != 0 {
		switch m := t.at(want, now); {
		case m == nil:
			return want, true
		case t.options.Ports == SeizePorts:
			t.remove(m)
			return want, true
		}
	}
	begin, span := freePorts, endPorts-freePorts
	if want.port < freePorts {
		begin, span = 0, freePorts
	}
	for range span / 2 {
		t.next = (t.next + 2) % (endPorts - freePorts)                         // a multiple of both spans
		s := socket{want.protocol, uint16(begin+t.next%span)&^1 | want.port&1} // below 1<<16
		if s.port != 0 && s.port != want.port && t.at(s, now) == nil {
			return s, true
		}
	}
	return socket{}, false
}
