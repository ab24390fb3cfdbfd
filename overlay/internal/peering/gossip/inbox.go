package gossip

import (
	"bytes"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// The rate limits of one peer, per second. The burst is twice the rate. For comparison, a member of a mesh of 200 gets
// a few packets a second from all other members together. The limit for indirect pings is low, because each of them
// occupies a goroutine of memberlist until the probe times out.
const (
	ratePackets   = 50
	rateUsers     = 50
	rateIndirects = 5
)

// inbox is the entry point for the packets of peers. It limits the rate of each peer, and runs the filter. User messages
// then go to the queue for OnUser, and all other messages to the queue for memberlist. A full queue drops the message.
type inbox struct {
	filter  *filter
	packets chan<- *memberlist.Packet
	users   chan<- userMessage
	outside func(trust.GatewayID) bool // reports whether a peer without a stored record may send user messages; may be nil

	mu    sync.Mutex // guards peers
	peers map[trust.GatewayID]*rates
}

// rates are the limits of one peer.
type rates struct{ packets, users, indirects *rate.Limiter }

func newInbox(f *filter, packets chan<- *memberlist.Packet, users chan<- userMessage) *inbox {
	return &inbox{filter: f, packets: packets, users: users, peers: make(map[trust.GatewayID]*rates)}
}

// packet applies the rate limits and the filter to a packet of an authenticated peer, and queues the messages that pass.
// It neither blocks nor keeps b.
func (i *inbox) packet(peer trust.GatewayID, b []byte) {
	count := i.filter.count
	count.add(packetsIn)
	addr, stored := i.filter.addr(peer)
	maySend := stored || (i.outside != nil && i.outside(peer))
	if !maySend || peer == i.filter.self {
		count.add(dropPeer)
		return
	}
	now := time.Now()
	limits := i.limitsOf(peer)
	if !limits.packets.AllowN(now, 1) {
		count.add(dropRate)
		return
	}
	v, err := i.filter.packet(peer, b)
	if err != nil {
		count.add(dropReason(err))
		return
	}
	if len(v.users) > 0 {
		i.passUsers(peer, v.users, limits, now)
	}
	if len(v.messages) == 0 {
		return
	}
	if !stored { // a peer without a stored record may send only user messages
		count.add(dropPeer)
		return
	}
	if v.indirects > 0 && !limits.indirects.AllowN(now, v.indirects) {
		count.add(dropRate)
		return
	}
	from := &net.UDPAddr{IP: addr.AsSlice(), Port: Port}
	select {
	case i.packets <- &memberlist.Packet{Buf: packMessages(v.messages), From: from, Timestamp: now}:
	default:
		count.add(dropQueue)
	}
}

func (i *inbox) passUsers(peer trust.GatewayID, users [][]byte, limits *rates, now time.Time) {
	count := i.filter.count
	for _, b := range users {
		if !limits.users.AllowN(now, 1) {
			count.add(dropRate)
			continue
		}
		select {
		case i.users <- userMessage{peer, bytes.Clone(b)}:
			count.add(usersIn)
		default:
			count.add(dropUserQueue)
		}
	}
}

// limitsOf returns the rate limiters of a peer. Peers are stored gateways, so there are few. If the map still
// reaches maxStateNodes entries, limitsOf forgets all limiters, which costs less than keeping them.
func (i *inbox) limitsOf(peer trust.GatewayID) *rates {
	i.mu.Lock()
	defer i.mu.Unlock()
	r := i.peers[peer]
	if r == nil {
		if len(i.peers) >= maxStateNodes {
			clear(i.peers)
		}
		r = &rates{
			packets:   rate.NewLimiter(ratePackets, 2*ratePackets),
			users:     rate.NewLimiter(rateUsers, 2*rateUsers),
			indirects: rate.NewLimiter(rateIndirects, 2*rateIndirects),
		}
		i.peers[peer] = r
	}
	return r
}

// dropReason returns the counter for an error with which the filter has dropped a whole packet.
func dropReason(err error) event {
	switch {
	case errors.Is(err, errType):
		return dropType
	case errors.Is(err, errNesting):
		return dropNesting
	case errors.Is(err, errChecksum):
		return dropChecksum
	}
	return dropMalformed
}
