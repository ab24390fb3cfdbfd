package wireguard

import (
	"maps"
	"net"
	"net/netip"
	"sync"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// sources knows from which address of this host each endpoint is answered. WireGuard's configuration protocol can
// neither read nor set that address.
type sources struct {
	mu      sync.Mutex
	used    map[netip.AddrPort]netip.Addr // guarded by mu
	resumed map[string]*udp.Endpoint      // guarded by mu; for the next ParseEndpoint of that text
}

// lastHandshakeType is the type of a handshake response; an initiation has 1 (section 5.4 of the WireGuard paper).
const lastHandshakeType = 2

// note records the source address of a handshake message. The device sends those only to authenticated peers.
func (s *sources) note(bufs [][]byte, to conn.Endpoint) {
	if len(bufs) == 0 || len(bufs[0]) == 0 || bufs[0][0] > lastHandshakeType {
		return
	}
	if e, ok := to.(*udp.Endpoint); ok {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.used[e.AddrPort()] = e.SrcIP()
	}
}

func (s *sources) of(to netip.AddrPort) netip.Addr {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.used[to]
}

// keep forgets the endpoints that no peer has any more.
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
	if p.Endpoint != "" || !p.LastEndpoint.IsValid() || !isOwn(p.LastSource) {
		return
	}
	e.sources.mu.Lock()
	e.sources.resumed[p.LastEndpoint.String()] = udp.NewEndpoint(p.LastEndpoint, p.LastSource)
	e.sources.mu.Unlock()
	if err := e.initiate(p.PublicKey, p.LastEndpoint); err != nil {
		e.log.Debug("no handshake sent to the last endpoint", "peer", p.Name, "err", err)
	}
}

// isOwn reports whether an interface of this host has an address.
func isOwn(addr netip.Addr) bool {
	list, _ := net.InterfaceAddrs() // without them, the peer reconnects by itself
	for _, a := range list {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr() == addr {
			return true
		}
	}
	return false
}
