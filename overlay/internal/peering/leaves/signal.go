package leaves

import (
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/gossip"
)

// A signal opens, keeps or closes a session. It is a gossip message that is sent to one peer and never forwarded. The
// first byte is wire.Signal. Only a call has the two IDs.
//
//	0      1      2            18           34
//	+------+------+------------+------------+
//	|  22  | kind | caller[16] | target[16] |
//	+------+------+------------+------------+
const (
	signalKeep  = 1 // the sender needs its session with the receiver
	signalClose = 2 // the sender has closed that session
	signalCall  = 3 // the caller wants a session with the target: the receiver, or a leaf that is attached to the receiver

	idLen = len(trust.GatewayID{})
)

// signal sends a signal to a peer. ids are the caller and the target of a signalCall.
func (s *Service) signal(to trust.GatewayID, kind byte, ids ...trust.GatewayID) {
	b := []byte{byte(wire.Signal), kind}
	for _, id := range ids {
		b = append(b, id[:]...)
	}
	s.send(to, b)
}

// send sends one gossip message to a peer that answers probes. Anti-entropy or the next call repairs a loss.
func (s *Service) send(to trust.GatewayID, message []byte) {
	if packet, err := gossip.Datagram(message); err != nil {
		s.cfg.Report.Count("gossip.not-broadcast")
	} else if s.cfg.Peers.Alive(to) {
		_ = s.cfg.Listener.SendGossip(to, packet) // The port counts errors.
	}
}

// Receive handles a signal of an authenticated peer.
func (s *Service) Receive(from trust.GatewayID, b []byte) {
	switch {
	case len(b) == 2 && b[1] == signalKeep:
		s.update(from, (*session).markPeerNeeds)
	case len(b) == 2 && b[1] == signalClose:
		s.receiveClose(from)
	case len(b) == 2+2*idLen && b[1] == signalCall:
		s.receiveCall(from, trust.GatewayID(b[2:]), trust.GatewayID(b[2+idLen:]))
	default:
		s.cfg.Report.Count("leaf.signal-format")
	}
}

// receiveClose closes this side of a session that the peer has closed. If the program still has a connection to the
// peer, the session stays open, and the peer is called again.
func (s *Service) receiveClose(from trust.GatewayID) {
	r, known := s.cfg.Registry.Get(from)
	switch {
	case !known || !s.cfg.Registry.OnDemand(from): // Two gateways have no session that either could close.
		s.cfg.Report.Count("leaf.signal-refused")
	case slices.ContainsFunc(s.cfg.Listener.Remotes(), r.HasAddress):
		s.update(from, (*session).markUsed)
		s.cfg.Prober.ProbeCurrent(from)
	default:
		s.close(from)
	}
}

// receiveCall delivers a call if the sender is a gateway that serves the caller's organisation. A leaf refuses every
// call signal, because a leaf gets its calls in watch responses.
func (s *Service) receiveCall(from, caller, callee trust.GatewayID) {
	sender, senderIsMember := s.member(from)
	r, callerIsMember := s.member(caller)
	servesCaller := callerIsMember && senderIsMember && sender.Serves() && sender.Chain.Delegation.SameOrganisation(r.Chain.Delegation)
	if !servesCaller || s.leaf {
		s.cfg.Report.Count("leaf.signal-refused")
		return
	}
	s.deliver(caller, callee)
}
