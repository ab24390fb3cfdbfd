package link

import (
	"maps"
	"net/netip"
	"sync"

	"golang.zx2c4.com/wireguard/conn"
)

// sourceTable selects the local source address for each remote address. A path is a pair of addresses:
// a stateful firewall in front of the peer admits packets from the address that the peer has probed,
// which need not be that of this host's default route.
//
// A reply to a probe validates both addresses. Until then probes alternate between the local address
// that the peer probes and the one that the kernel picks.
type sourceTable struct {
	mu sync.Mutex // guards at
	at map[netip.AddrPort]*sourceEntry
}

// sourceEntry is the state of one remote address. Endpoints without a source leave the choice to the
// kernel.
type sourceEntry struct {
	validated, asked localAddr
	silent           int // probes since the last reply
}

// localAddr is a local address at which datagrams arrived, and the endpoint that replies from it.
type localAddr struct {
	own   netip.Addr
	back  conn.Endpoint
	stale bool // the kernel may pick other addresses than when back was made
}

const (
	// maxSourceEntries bounds the memory. An evicted entry costs a probe.
	maxSourceEntries = 8192
	// trustSilent is how many probes in a row may go unanswered before other sources are tried.
	trustSilent = 2
)

// forProbe returns the endpoint of the next probe to an address.
func (w *sourceTable) forProbe(s socket, to netip.AddrPort) conn.Endpoint {
	w.mu.Lock()
	defer w.mu.Unlock()
	a := w.at[to]
	if a == nil {
		return s.endpoint(to)
	}
	turn := a.silent
	a.silent++
	if a.validated.back != nil && turn < trustSilent {
		return a.validated.back
	}
	if e := a.best(); turn%2 == 0 {
		return e
	}
	return s.endpoint(to)
}

// best is the validated source, else the one at which the peer's probes arrive.
func (a *sourceEntry) best() conn.Endpoint {
	if a.asked.back != nil {
		return a.asked.back
	}
	return a.validated.back
}

// to is the endpoint for everything else.
func (w *sourceTable) to(s socket, to netip.AddrPort) conn.Endpoint {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch a := w.at[to]; {
	case a == nil:
		return s.endpoint(to)
	case a.validated.back != nil:
		return a.validated.back
	default:
		return a.asked.back
	}
}

// heard records where an authenticated probe arrived. It may be a replay, so it never replaces a
// validated source, and costs nothing while replies come.
func (w *sourceTable) heard(s socket, from conn.Endpoint) {
	w.mu.Lock()
	a := w.at[endpointAddr(from)]
	answers := a != nil && a.validated.back != nil && a.silent <= trustSilent
	w.mu.Unlock()
	if !answers {
		w.learn(s, from, false)
	}
}

// answered records where a valid reply arrived, and returns the endpoint that sends from there.
func (w *sourceTable) answered(s socket, from conn.Endpoint) conn.Endpoint {
	return w.learn(s, from, true)
}

func (w *sourceTable) learn(s socket, from conn.Endpoint, proven bool) conn.Endpoint {
	addr := endpointAddr(from)
	next := w.localAddr(addr, proven)
	if next.back == nil || next.stale || next.own != from.SrcIP() {
		next = localAddr{own: from.SrcIP(), back: s.back(from)} // asks the kernel: not under the lock
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	a := w.entryLocked(addr)
	if proven {
		a.validated = next
		a.silent = 0
	} else {
		a.asked = next
	}
	return next.back
}

func (w *sourceTable) localAddr(addr netip.AddrPort, proven bool) localAddr {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch a := w.at[addr]; {
	case a == nil:
		return localAddr{}
	case proven:
		return a.validated
	default:
		return a.asked
	}
}

func (w *sourceTable) entryLocked(addr netip.AddrPort) *sourceEntry {
	if a := w.at[addr]; a != nil {
		return a
	}
	if len(w.at) >= maxSourceEntries {
		for addr, a := range w.at {
			if a.validated.back == nil {
				delete(w.at, addr)
			}
		}
	}
	if w.at == nil || len(w.at) >= maxSourceEntries {
		w.at = make(map[netip.AddrPort]*sourceEntry)
	}
	a := new(sourceEntry)
	w.at[addr] = a
	return a
}

// forget removes the entries of some remote addresses.
func (w *sourceTable) forget(remote func(netip.Addr) bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	maps.DeleteFunc(w.at, func(to netip.AddrPort, _ *sourceEntry) bool { return remote(to.Addr()) })
}

// invalidate has all endpoints rebuilt with the next datagram, since the kernel may pick other
// addresses now.
func (w *sourceTable) invalidate() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, a := range w.at {
		a.validated.stale = true
		a.asked.stale = true
	}
}
