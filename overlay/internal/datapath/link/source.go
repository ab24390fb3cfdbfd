package link

import (
	"maps"
	"net/netip"
	"sync"

	"golang.zx2c4.com/wireguard/conn"
)

// sourceTable selects the local source address for each remote address, which matters on a host with several addresses.
// A stateful firewall in front of the peer admits only packets from the address that the peer has sent to.
// That need not be the address of this host's default route.
//
// The table learns from the local addresses at which datagrams arrive. Where a probe of the peer arrives is a hint.
// Where a reply to our own probe arrives is validated. Until there is a reply, probes alternate between the hint and the
// address that the kernel picks.
type sourceTable struct {
	mu      sync.Mutex // guards entries
	entries map[netip.AddrPort]*sourceEntry
}

// sourceEntry is the state of one remote address. Endpoints without a source leave the choice to the
// kernel.
type sourceEntry struct {
	validated, probed localAddr // where the last valid reply arrived, and where a probe of the peer arrived
	unanswered        int       // how many probes were sent since the last reply
}

// localAddr is a local address at which datagrams arrived, and the endpoint that replies from that address.
type localAddr struct {
	addr     netip.Addr
	endpoint conn.Endpoint // nil if no address is known
	stale    bool          // the host's addresses or routes have changed since the endpoint was made
}

const (
	// maxSourceEntries bounds the memory. An evicted entry costs a probe.
	maxSourceEntries = 8192
	// maxUnanswered is how many probes in a row may go unanswered before other sources are tried.
	maxUnanswered = 2
)

// forProbe returns the endpoint for the next probe to an address, and counts that probe as unanswered. The validated source
// is used until maxUnanswered probes are lost. Otherwise probes alternate between sourceEntry.candidate and the kernel's choice.
func (w *sourceTable) forProbe(s socket, to netip.AddrPort) conn.Endpoint {
	w.mu.Lock()
	defer w.mu.Unlock()
	a := w.entries[to]
	if a == nil {
		return s.endpoint(to)
	}
	turn := a.unanswered
	a.unanswered++
	if a.validated.endpoint != nil && turn < maxUnanswered {
		return a.validated.endpoint
	}
	if turn%2 == 0 {
		return a.candidate()
	}
	return s.endpoint(to)
}

// candidate returns the source at which the peer's probes arrive, or else the validated source.
func (a *sourceEntry) candidate() conn.Endpoint {
	if a.probed.endpoint != nil {
		return a.probed.endpoint
	}
	return a.validated.endpoint
}

// forTraffic returns the endpoint for all datagrams other than the probes of forProbe. In order of preference, the source is
// the validated address, the address at which the peer's probes arrive, or the kernel's choice.
func (w *sourceTable) forTraffic(s socket, to netip.AddrPort) conn.Endpoint {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch a := w.entries[to]; {
	case a == nil:
		return s.endpoint(to)
	case a.validated.endpoint != nil:
		return a.validated.endpoint
	default:
		return a.probed.endpoint
	}
}

// noteProbe records where an authenticated probe arrived. The probe may be a replay, so it never replaces a validated
// source. noteProbe does nothing while replies arrive at the validated source.
func (w *sourceTable) noteProbe(s socket, from conn.Endpoint) {
	w.mu.Lock()
	a := w.entries[endpointAddr(from)]
	answers := a != nil && a.validated.endpoint != nil && a.unanswered <= maxUnanswered
	w.mu.Unlock()
	if !answers {
		const proven = false
		w.learn(s, from, proven)
	}
}

// noteReply records where a valid reply arrived, and returns the endpoint that sends from there.
func (w *sourceTable) noteReply(s socket, from conn.Endpoint) conn.Endpoint {
	const proven = true
	return w.learn(s, from, proven)
}

// learn stores the local address at which a datagram arrived, and returns the endpoint that sends from there. proven says
// that the datagram is a valid reply, which validates the address. The stored endpoint is reused if it is still correct.
func (w *sourceTable) learn(s socket, from conn.Endpoint, proven bool) conn.Endpoint {
	addr := endpointAddr(from)
	next := w.localAddr(addr, proven)
	if next.endpoint == nil || next.stale || next.addr != from.SrcIP() {
		// replyEndpoint asks the kernel for its route, so the lock must not be held here.
		next = localAddr{addr: from.SrcIP(), endpoint: s.replyEndpoint(from)}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	a := w.entryLocked(addr)
	if proven {
		a.validated = next
		a.unanswered = 0
	} else {
		a.probed = next
	}
	return next.endpoint
}

// localAddr returns the stored local address for a remote address: the validated address if proven is set, and else the
// probed address.
func (w *sourceTable) localAddr(addr netip.AddrPort, proven bool) localAddr {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch a := w.entries[addr]; {
	case a == nil:
		return localAddr{}
	case proven:
		return a.validated
	default:
		return a.probed
	}
}

// entryLocked returns the entry for a remote address, and creates it if necessary. A full table first loses its entries
// that are not validated and, if that does not make room, all entries.
func (w *sourceTable) entryLocked(addr netip.AddrPort) *sourceEntry {
	if a := w.entries[addr]; a != nil {
		return a
	}
	if len(w.entries) >= maxSourceEntries {
		for addr, a := range w.entries {
			if a.validated.endpoint == nil {
				delete(w.entries, addr)
			}
		}
	}
	if w.entries == nil || len(w.entries) >= maxSourceEntries {
		w.entries = make(map[netip.AddrPort]*sourceEntry)
	}
	a := new(sourceEntry)
	w.entries[addr] = a
	return a
}

// forget removes the entries of some remote addresses.
func (w *sourceTable) forget(remote func(netip.Addr) bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	maps.DeleteFunc(w.entries, func(to netip.AddrPort, _ *sourceEntry) bool { return remote(to.Addr()) })
}

// invalidate has all endpoints rebuilt with the next datagram, since the kernel may pick other
// addresses now.
func (w *sourceTable) invalidate() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, a := range w.entries {
		a.validated.stale = true
		a.probed.stale = true
	}
}
