package wireguard

import (
	"maps"
	"net"
	"net/netip"
	"sync"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// sources tracks the local source address that the device uses for each remote endpoint. After a restart, Endpoint.resume
// must send from the same address, or the peer would roam to another address of this host.
//
// WireGuard's configuration protocol can neither read nor set that address, so the device's socket (countingBind) does
// both. The socket calls record for what it sends. To set the address, resume prepares an endpoint with that source, and
// then configures the peer's endpoint. The device asks the socket to parse that text, and gets the prepared endpoint.
type sources struct {
	mu      sync.Mutex                    // guards all below
	used    map[netip.AddrPort]netip.Addr // the source of the last handshake message to each remote endpoint
	resumed map[string]*udp.Endpoint      // the endpoints that resume has prepared for the next ParseEndpoint, by their text
}

// lastHandshakeType is the message type of a handshake response. An initiation has type 1, and higher types are not
// handshake messages (section 5.4 of the WireGuard paper).
const lastHandshakeType = 2

// record records the source address of a handshake message. The device sends those only to authenticated peers.
func (s *sources) record(bufs [][]byte, to conn.Endpoint) {
	if len(bufs) == 0 || len(bufs[0]) == 0 || bufs[0][0] > lastHandshakeType {
		return
	}
	if e, ok := to.(*udp.Endpoint); ok {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.used[e.AddrPort()] = e.SrcIP()
	}
}

// of returns the local source address for a remote endpoint, or the zero address if none is known.
func (s *sources) of(to netip.AddrPort) netip.Addr {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.used[to]
}

// keep forgets the source addresses of all endpoints but the given ones.
func (s *sources) keep(endpoints map[string]bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.used, func(to netip.AddrPort, _ netip.Addr) bool { return !endpoints[to.String()] })
}

// takeResumed returns the endpoint that resume has prepared, once.
func (s *sources) takeResumed(text string) (*udp.Endpoint, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	to, ok := s.resumed[text]
	delete(s.resumed, text)
	return to, ok
}

// resume starts a handshake on the last path of a peer that has no configured endpoint.
func (e *Endpoint) resume(p Peer) {
	if p.Endpoint != "" || !p.LastEndpoint.IsValid() || !isLocalAddress(p.LastSource) {
		return
	}
	e.sources.mu.Lock()
	e.sources.resumed[p.LastEndpoint.String()] = udp.NewEndpoint(p.LastEndpoint, p.LastSource)
	e.sources.mu.Unlock()
	if err := e.initiate(p.PublicKey, p.LastEndpoint); err != nil {
		e.log.Debug("no handshake sent to the last endpoint", "peer", p.Name, "err", err)
	}
}

// isLocalAddress reports whether an interface of this host has addr.
func isLocalAddress(addr netip.Addr) bool {
	list, _ := net.InterfaceAddrs() // after an error nothing is resumed, and the peer reconnects by itself
	for _, a := range list {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr() == addr {
			return true
		}
	}
	return false
}
