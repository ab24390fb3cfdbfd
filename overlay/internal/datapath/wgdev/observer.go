package wgdev

import (
	"bytes"
	"fmt"
	"maps"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// handshakeObserver wraps the Bind of a device, and reports handshake messages to the retrier, which repeats a failed
// handshake sooner than WireGuard does. The observer reports:
//
//   - the handshakes that the device starts by itself when it has a packet to send, so that they are retried like
//     requested handshakes;
//   - incoming initiations and the device's responses, because the device drops some initiations silently.
//
// Without the observer, two gateways may have no session for minutes. That happens if both start sending to each other
// within the one-way latency, and keep sending. Each answers the other's handshake and drops its own, and both retry
// 5 s later, again simultaneously. TestTrafficOfBothSidesAtOnceIsSettledSoon has figures.
type handshakeObserver struct {
	conn.Bind
	udp.Sender // for transport messages, which are not observed
	retrier    *retrier

	mu    sync.Mutex                      // guards peers; taken for handshakes and changes only
	peers map[conn.Endpoint]*observedPeer // by virtual endpoint
}

// observedPeer is the peer behind a virtual endpoint.
type observedPeer struct {
	key  trust.ExchangeKey
	last time.Time // when an initiation was sent
}

// quietTime separates two series of initiations. A series is a first initiation and its retransmissions, which WireGuard
// sends every 5 to 5.4 s.
const quietTime = 2 * rekeyTimeout

func newHandshakeObserver(b conn.Bind, s *retrier) *handshakeObserver {
	return &handshakeObserver{Bind: b, Sender: udp.SenderOf(b), retrier: s, peers: make(map[conn.Endpoint]*observedPeer)}
}

// MaxReceive passes on the limit of the wrapped bind; see udp.MaxReceiveOf.
func (s *handshakeObserver) MaxReceive() int { return udp.MaxReceiveOf(s.Bind) }

// trackEndpoints records which peer is behind each virtual endpoint. It must get the changes before the driver does.
func (s *handshakeObserver) trackEndpoints(changes engine.Changes, endpoints map[trust.GatewayID]conn.Endpoint) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range changes {
		switch c.Op {
		case engine.AddPeer:
			e := endpoints[c.Peer]
			if at := s.peers[e]; at == nil || at.key != c.Key {
				s.peers[e] = &observedPeer{key: c.Key}
			}
		case engine.RemovePeer:
			maps.DeleteFunc(s.peers, func(_ conn.Endpoint, at *observedPeer) bool { return at.key == c.Key })
		}
	}
}

// parseEndpoints returns the virtual endpoints of the peers that changes add.
func parseEndpoints(b conn.Bind, text func(trust.GatewayID) string, changes engine.Changes) (map[trust.GatewayID]conn.Endpoint, error) {
	endpoints := make(map[trust.GatewayID]conn.Endpoint)
	for _, c := range changes {
		if c.Op != engine.AddPeer {
			continue
		}
		e, err := b.ParseEndpoint(text(c.Peer))
		if err != nil {
			return nil, fmt.Errorf("%v of %s: %w", c.Op, c.Peer.Short(), err)
		}
		endpoints[c.Peer] = e
	}
	return endpoints, nil
}

// Open implements conn.Bind. For wireguard-go, the receive functions pass a copy of each incoming initiation to the retrier.
func (s *handshakeObserver) Open(port uint16) ([]conn.ReceiveFunc, uint16, error) {
	receive, port, err := s.Bind.Open(port)
	if s.retrier.senderOf == nil {
		return receive, port, err
	}
	for i, f := range receive {
		receive[i] = func(bufs [][]byte, sizes []int, eps []conn.Endpoint) (int, error) {
			n, err := f(bufs, sizes, eps)
			for j, size := range sizes[:n] {
				if size == initiationSize && bufs[j][0] == typeInitiation {
					s.retrier.onInitiationReceived(bytes.Clone(bufs[j][:size]))
				}
			}
			return n, err
		}
	}
	return receive, port, err
}

// Send implements conn.Bind.
func (s *handshakeObserver) Send(bufs [][]byte, to conn.Endpoint) error {
	if len(bufs) == 1 && len(bufs[0]) > 0 { // The drivers send each handshake message in a call of its own.
		switch b := bufs[0]; {
		case len(b) == initiationSize && b[0] == typeInitiation:
			s.initiated(to)
		case len(b) == responseSize && b[0] == typeResponse:
			s.responded(to)
		}
	}
	return s.Bind.Send(bufs, to)
}

// initiated records that the device sends an initiation. Only the first initiation of a series is reported to the retrier.
func (s *handshakeObserver) initiated(to conn.Endpoint) {
	now := time.Now()
	s.mu.Lock()
	peer := s.peers[to]
	startsSeries := peer != nil && now.Sub(peer.last) > quietTime
	if peer != nil {
		peer.last = now
	}
	s.mu.Unlock()
	if startsSeries {
		s.retrier.onInitiationSent(peer.key) // The key never changes, so it needs no lock.
	}
}

// responded tells the retrier that the device sends a handshake response.
func (s *handshakeObserver) responded(to conn.Endpoint) {
	s.mu.Lock()
	peer := s.peers[to]
	s.mu.Unlock()
	if peer != nil {
		s.retrier.onResponseSent(peer.key)
	}
}
