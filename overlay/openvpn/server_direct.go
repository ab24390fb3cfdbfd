package openvpn

import (
	"net/netip"
	"sync"
)

// Packets between the clients of a Server normally pass the Device. A Server with a Replacement and with
// Settings.ClientToClient acts like OpenVPN with --client-to-client: it sends a packet for another client directly to
// that client, unless Replacement.Direct forbids that for the two addresses.

// sendBuffers has the scratch memory of forwardToClients, which runs in all receiving goroutines.
var sendBuffers = sync.Pool{New: func() any { return new(sendBuffer) }}

// forwardToClients sends the packets of a client that are for other clients, and returns the packets for the Device.
// A multicast packet goes to the other clients and to the Device. The result reuses the memory of packets.
func (c *client) forwardToClients(packets [][]byte) (rest [][]byte) {
	s := c.server
	out := sendBuffers.Get().(*sendBuffer)
	defer sendBuffers.Put(out)
	rest = packets[:0]
	for len(packets) > 0 {
		// A run is a row of packets with the same source and destination, which need only one lookup.
		source, destination, n := firstRun(packets)
		run := packets[:n]
		packets = packets[n:]
		if destination.IsMulticast() {
			for _, other := range s.clients.forwarding() {
				if other != c && s.isDirect(source, other.assignment.Load().addressLike(source)) {
					other.send(out, run)
				}
			}
		} else if other := s.clients.ofAddress(destination); other != nil && s.isDirect(source, destination) {
			other.send(out, run)
			continue
		}
		rest = append(rest, run...)
	}
	return rest
}

// isDirect reports whether packets between two addresses of clients may bypass the Device.
func (s *Server) isDirect(a, b netip.Addr) bool {
	return s.cfg.Replacement.Direct == nil || s.cfg.Replacement.Direct(a, b)
}

// addressLike returns the client's address of the same family as another address.
func (a *assignment) addressLike(other netip.Addr) netip.Addr {
	if other.Is4() {
		return a.address
	}
	return a.address6
}

// firstRun returns the addresses of the first packet, and how many packets in a row have them.
func firstRun(packets [][]byte) (source, destination netip.Addr, n int) {
	source, destination = addressesOf(packets[0])
	for n = 1; n < len(packets); n++ {
		if from, to := addressesOf(packets[n]); from != source || to != destination {
			break
		}
	}
	return source, destination, n
}
