package openvpn

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sync"
)

// clientTable finds the client of a packet, and assigns addresses. It is safe for concurrent use.
//
// A client enters the table with add, after it has returned its cookie. It is then pending, and can be found only by
// its session ID and its peer ID. After the TLS handshake, assign gives the client its inner addresses and routes.
// When the connection ends, unassign takes those away at once. remove follows after the client was told why, because the
// client's acknowledgement must still find its session.
type clientTable struct {
	cfg *ServerConfig

	mu        sync.RWMutex // guards all below
	closed    bool
	bySession map[sessionID]*client    // all clients
	byPeerID  map[uint32]*client       // all clients
	added     uint64                   // the number of clients since the start
	pending   []*client                // the clients without an assignment, oldest first
	assigned  map[*client]bool         // the clients that have their addresses
	byPath    map[path]*client         // assigned clients, for packets without a peer ID
	routes    map[netip.Prefix]*client // the inner addresses and prefixes of the assigned clients
	lengths   []int                    // all prefix lengths that routes has ever had, descending, for the longest match
	leases    *leases
	ended     Counters // the totals of the removed clients
}

// noPeerID is the peer ID that means none.
const noPeerID = 1<<24 - 1

func newClientTable(cfg *ServerConfig) *clientTable {
	t := &clientTable{
		cfg: cfg, bySession: map[sessionID]*client{}, byPeerID: map[uint32]*client{}, assigned: map[*client]bool{},
		byPath: map[path]*client{}, routes: map[netip.Prefix]*client{},
		leases: newLeases(cfg.Pool, cfg.Leases), ended: Counters{Dropped: map[Reason]uint64{}},
	}
	if r := cfg.Replacement; r != nil {
		// A Replacement brings its own leases, in place of cfg.Leases.
		t.leases = &leases{pool: cfg.Pool, bySlot: map[int]lease{}, anonymous: cfg.DuplicateCN}
		for _, previous := range r.Leases {
			t.leases.restore(previous, r.FixedLeases)
		}
	}
	return t
}

// add gives a client its peer ID and runs the client in group. If too many clients are pending, add evicts one of them.
// It returns false if the table is closed or already has the session.
func (t *clientTable) add(c *client, group *sync.WaitGroup) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || t.bySession[c.session] != nil {
		return false
	}
	if len(t.pending) == maxHandshakes {
		i := oldestOfBusiestSource(t.pending, (*client).path)
		t.pending[i].link.end(ReasonLimit)
		t.pending[i].endpoint.count.dropped[ReasonLimit].Add(1)
		t.pending = slices.Delete(t.pending, i, i+1)
	}
	for t.byPeerID[c.peerID] != nil { // the lowest free ID, as in OpenVPN
		c.peerID++
	}
	c.id = t.added
	t.added++
	c.server.attempts.begin()
	t.byPeerID[c.peerID] = c
	t.bySession[c.session] = c
	t.pending = append(t.pending, c)
	group.Go(c.run) // ends with its link
	return true
}

// oldestOfBusiestSource returns the index of the oldest entry of the source that has the most entries. list is sorted
// oldest first. Callers evict that entry from a full list, so that a flood evicts only its own entries.
func oldestOfBusiestSource[T any](list []T, pathOf func(T) path) int {
	counts := make(map[netip.Prefix]int)
	var most, index int
	// The loop runs from the newest entry to the oldest, so a source reaches its full count at its oldest entry.
	for i, entry := range slices.Backward(list) {
		source := sourcePrefix(pathOf(entry))
		counts[source]++
		if counts[source] >= most {
			most = counts[source]
			index = i
		}
	}
	return index
}

// assign gives an authenticated client its addresses and routes, and ends the connections that the client replaces.
func (t *clientTable) assign(c *client, config ClientConfig) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	name := c.identity.Load().name
	t.endSupersededLocked(c, name, config)
	if len(t.assigned) >= t.cfg.MaxClients {
		return errTooManyClients
	}
	a := &assignment{config: config, slot: -1, address: config.Address, address6: config.Address6}
	if !a.address.IsValid() { // the client has no fixed IPv4 address, and leases a slot (a place in the pool)
		a.slot = t.leases.acquire(name)
		if a.slot < 0 {
			return errPoolExhausted
		}
		a.address = t.cfg.Pool.address(a.slot)
		a.address6 = cmp.Or(a.address6, t.cfg.Pool.address6(a.slot))
	} else if r := t.cfg.Replacement; r != nil {
		// The client has a fixed address, so an earlier lease of its name becomes free.
		if r.BorrowAddress6 && !a.address6.IsValid() {
			a.address6 = t.leases.nextAddress6(name)
		}
		t.leases.forget(name)
	}
	a.sources = append(hostPrefixes(a.address, a.address6), config.Prefixes...)
	for _, p := range a.sources {
		t.routes[p] = c
		if !slices.Contains(t.lengths, p.Bits()) {
			t.lengths = append(t.lengths, p.Bits())
			slices.Sort(t.lengths)
			slices.Reverse(t.lengths)
		}
	}
	t.pending = slices.DeleteFunc(t.pending, func(other *client) bool { return other == c })
	t.assigned[c] = true
	t.byPath[c.path()] = c
	c.assignment.Store(a)
	c.forwards.Store(true)
	return nil
}

// endSupersededLocked ends the assigned clients that c replaces. Such a client has the same name, the same outer path, or
// an address or prefix that overlaps the fixed addresses and prefixes of c. With DuplicateCN, the same name is permitted,
// unless c needs fixed addresses or prefixes for itself. With a Replacement, fixed addresses and prefixes do not count.
func (t *clientTable) endSupersededLocked(c *client, name string, config ClientConfig) {
	exclusive := config.Fixed()
	if t.cfg.Replacement != nil {
		exclusive = nil // the last client gets the routes, and the earlier client stays connected
	}
	overlaps := func(p netip.Prefix) bool { return slices.ContainsFunc(exclusive, p.Overlaps) }
	uniqueName := !t.cfg.DuplicateCN || len(exclusive) > 0
	for other := range t.assigned {
		sameName := other.identity.Load().name == name && uniqueName
		if sameName || other.path() == c.path() || slices.ContainsFunc(other.assignment.Load().sources, overlaps) {
			t.unassignLocked(other)
			other.link.end(errSuperseded)
		}
	}
}

// unassign stops the packets of a client, and releases its addresses.
func (t *clientTable) unassign(c *client) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.unassignLocked(c)
}

func (t *clientTable) unassignLocked(c *client) {
	if !c.forwards.Swap(false) { // the client was never assigned, or is unassigned already
		return
	}
	a := c.assignment.Load()
	for _, p := range a.sources {
		if t.routes[p] == c { // with a Replacement, a later client may have taken the route over
			delete(t.routes, p)
		}
	}
	if t.byPath[c.path()] == c {
		delete(t.byPath, c.path())
	}
	delete(t.assigned, c)
	t.leases.release(a.slot)
}

// remove forgets a client that is not assigned.
func (t *clientTable) remove(c *client) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.bySession, c.session)
	delete(t.byPeerID, c.peerID)
	t.pending = slices.DeleteFunc(t.pending, func(other *client) bool { return other == c })
	t.ended.add(c.endpoint.count.snapshot())
}

// move records that a client has roamed. Such a client sends its peer ID, so it needs no entry in byPath, and cannot
// take the entry of another client.
func (t *clientTable) move(c *client, to path) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if from := c.path(); from != to && t.byPath[from] == c {
		delete(t.byPath, from)
	}
	c.outer.Store(&to)
}

func (t *clientTable) ofSession(sid sessionID) *client {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.bySession[sid]
}

// ofData returns the client of a data packet, or nil. Over TCP and without a peer ID, the path identifies the client.
func (t *clientTable) ofData(from path, peerID uint32) *client {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if peerID == noPeerID || from.conn != nil {
		return t.byPath[from]
	}
	return t.byPeerID[peerID]
}

// ofAddress returns the client with the longest prefix for an inner address, or nil.
func (t *clientTable) ofAddress(a netip.Addr) *client {
	if r := t.cfg.Replacement; r != nil && a == r.Local {
		return nil
	}
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, bits := range t.lengths {
		if c := t.routes[netip.PrefixFrom(a, bits).Masked()]; c != nil {
			return c
		}
	}
	return nil
}

func (t *clientTable) all() []*client {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.Collect(maps.Values(t.bySession))
}

// forwarding returns the clients that have their addresses.
func (t *clientTable) forwarding() []*client {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.Collect(maps.Keys(t.assigned))
}

// close refuses further clients, and returns the present clients.
func (t *clientTable) close() []*client {
	t.mu.Lock()
	t.closed = true
	t.mu.Unlock()
	return t.all()
}

func (t *clientTable) isClosed() bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.closed
}

// reserve keeps fixed addresses out of the pool. A client that has leased such an address must reconnect.
func (t *clientTable) reserve(clients map[string]ClientConfig) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.leases.reserve(clients)
	for c := range t.assigned {
		if t.leases.reserved[c.assignment.Load().slot] {
			c.link.end(errNewSettings)
		}
	}
}

func (t *clientTable) listLeases() []Lease {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.leases.list()
}

func (t *clientTable) status() ServerStatus {
	t.mu.RLock()
	s := ServerStatus{Handshakes: len(t.pending), Counters: t.ended}
	s.Counters.Dropped = maps.Clone(t.ended.Dropped)
	clients := slices.Collect(maps.Values(t.bySession))
	t.mu.RUnlock()
	for _, c := range clients {
		assigned := c.forwards.Load() // read first, so that the status of an assigned client has its addresses
		status := c.status()
		s.Counters.add(status.Counters)
		if !assigned {
			continue
		}
		status.Routes = t.routesOf(c)
		if c.connected.Load() {
			s.Clients = append(s.Clients, status)
		} else {
			s.Connecting = append(s.Connecting, status)
		}
	}
	return s
}

// routesOf returns the addresses and prefixes of an assigned client that no later client has taken over.
func (t *clientTable) routesOf(c *client) []netip.Prefix {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.DeleteFunc(slices.Clone(c.assignment.Load().sources), func(p netip.Prefix) bool { return t.routes[p] != c })
}
