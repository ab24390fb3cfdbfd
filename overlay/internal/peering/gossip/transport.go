package gossip

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
)

var (
	errStopped     = errors.New("gossip has ended")
	errDestination = errors.New("not a stored gateway at its own overlay address")
	errNameless    = errors.New("gateways are reached by name only")
)

// transport implements memberlist's network transport on Config.Send and Config.Open. It lets memberlist reach only
// stored gateways, and gives memberlist only packets and streams that go through the filter.
type transport struct {
	cfg    Config
	filter *filter
	self   netip.Addr // this gateway's overlay address
	count  *counters

	packets      chan *memberlist.Packet // the queue of filtered packets, which pump moves to toMemberlist
	toMemberlist chan *memberlist.Packet // unbuffered, so that close can tell when memberlist has taken a packet
	streams      chan net.Conn           // the streams of peers, to memberlist
	streamSlots  chan struct{}           // holds a token for each state exchange that a peer has opened
	done         chan struct{}           // closed by close

	mu           sync.Mutex                   // guards the rest; close takes it to close done
	serving      map[trust.GatewayID]struct{} // the peers that have a stream in serve
	onClose      map[int]func()               // the callbacks with which close interrupts dials and streams; nil after close
	lastCallback int                          // the key of the latest callback
	pings        [64]uint32                   // a ring buffer with the sequence numbers of memberlist's latest pings
	pinged       int                          // the total number of those pings
}

func newTransport(cfg Config, f *filter, self netip.Addr) *transport {
	return &transport{
		cfg:          cfg,
		filter:       f,
		self:         self,
		count:        f.count,
		packets:      make(chan *memberlist.Packet, maxQueuedPackets),
		toMemberlist: make(chan *memberlist.Packet),
		streams:      make(chan net.Conn),
		streamSlots:  make(chan struct{}, maxStreams),
		done:         make(chan struct{}),
		serving:      make(map[trust.GatewayID]struct{}),
		onClose:      make(map[int]func()),
	}
}

// pump hands packets to memberlist until ctx ends.
func (t *transport) pump(ctx context.Context) {
	for {
		select {
		case p := <-t.packets:
			select {
			case t.toMemberlist <- p:
			case <-ctx.Done():
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// close ends all streams, and stops the sending of packets. Call it while memberlist is still running.
//
// A goroutine of memberlist waits up to 20 s for the answer to a ping, even after the shutdown of memberlist.
// To release those goroutines, close acknowledges the latest pings itself.
func (t *transport) close() {
	t.mu.Lock()
	close(t.done)
	callbacks := t.onClose
	t.onClose = nil
	t.mu.Unlock()
	for _, f := range callbacks {
		f()
	}
	acks := t.outstandingAcks()
	if acks == nil {
		return
	}
	self := &net.UDPAddr{IP: t.self.AsSlice(), Port: Port}
	t.toMemberlist <- &memberlist.Packet{Buf: acks, From: self, Timestamp: time.Now()}
	// memberlist handles packets in sequence. Once it takes this empty packet, it has therefore handled the acks.
	t.toMemberlist <- &memberlist.Packet{Buf: []byte{typeCompound, 0}, From: self, Timestamp: time.Now()}
}

// callOnClose makes close call f, unless unregister is called first. After close, callOnClose calls f at once.
func (t *transport) callOnClose(f func()) (unregister func()) {
	t.mu.Lock()
	if t.onClose == nil {
		t.mu.Unlock()
		f()
		return func() {}
	}
	t.lastCallback++
	id := t.lastCallback
	t.onClose[id] = f
	t.mu.Unlock()
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.onClose, id)
	}
}

func (t *transport) isClosed() bool {
	select {
	case <-t.done:
		return true
	default:
		return false
	}
}

// outstandingAcks returns a packet that acknowledges memberlist's latest pings, answered or not. It is nil without pings.
func (t *transport) outstandingAcks() []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	var v filtered
	for _, seq := range t.pings[:min(t.pinged, len(t.pings))] {
		v.pass(typeAck, (&ack{seq}).fields())
	}
	if len(v.messages) == 0 {
		return nil
	}
	return packMessages(v.messages)
}

// FinalAdvertiseAddr is our overlay address.
func (t *transport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.self.AsSlice(), Port, nil
}

// WriteTo always fails. memberlist would use it for an address without a name, and every gateway has a name.
func (t *transport) WriteTo([]byte, string) (time.Time, error) { return time.Time{}, errNameless }

// WriteToAddress sends a packet to a stored gateway. A packet that has only a ping for a monitored peer is not sent,
// but acknowledged locally, because the caller's own probes already cover that peer.
//
// A failure to send is counted, and is otherwise treated as packet loss. If WriteToAddress returned an error, memberlist
// would not suspect the member, and so would never forget a revoked member.
func (t *transport) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	if t.isClosed() {
		return time.Time{}, errStopped
	}
	seq, isPing, alone := pingIn(b)
	if isBroadcast(b) && !t.cfg.Control.Allow(budget.Background, len(b)) {
		return time.Now(), nil // treated as packet loss; a later state exchange repairs it
	}
	if isPing {
		t.rememberPing(seq)
	}
	peer, err := t.destination(to)
	if err != nil {
		return time.Now(), nil // treated as packet loss; destination has counted the drop
	}
	if isPing && alone && t.cfg.Monitored(peer) && t.acknowledge(seq) {
		return time.Now(), nil
	}
	if t.send(peer, b) == nil {
		t.count.add(packetsOut)
	}
	return time.Now(), nil
}

func (t *transport) send(peer trust.GatewayID, b []byte) error {
	if len(b) > MaxPacket {
		t.count.add(sendFailed)
		return fmt.Errorf("packet of %d bytes", len(b))
	}
	err := t.cfg.Send(peer, b)
	if err != nil {
		t.count.add(sendFailed)
	}
	return err
}

// destination returns the peer at an address of memberlist. It fails unless that is another stored gateway.
func (t *transport) destination(to memberlist.Address) (trust.GatewayID, error) {
	at, err := netip.ParseAddrPort(to.Addr)
	if err != nil || to.Name == t.filter.name || !t.filter.isNode(to.Name, at.Addr().AsSlice(), at.Port()) {
		t.count.add(dropDestination)
		return trust.GatewayID{}, errDestination
	}
	return trust.ParseGatewayID(to.Name)
}

// firstMessage returns a packet of memberlist from its first message on. isCompound says that other messages may follow.
func firstMessage(b []byte) (_ []byte, isCompound bool) {
	if len(b) > checksumOverhead && b[0] == typeChecksum {
		b = b[checksumOverhead:]
	}
	isCompound = len(b) > 4 && b[0] == typeCompound
	if isCompound {
		first := compoundOverhead + 2*int(b[1]) // the first message follows the lengths of all messages
		b = b[min(first, len(b)):]
	}
	return b, isCompound
}

// isBroadcast reports whether a packet of memberlist only spreads the states of members, so that no timeout waits for it.
func isBroadcast(b []byte) bool {
	b, _ = firstMessage(b)
	return len(b) > 0 && (b[0] == typeAlive || b[0] == typeSuspect || b[0] == typeDead)
}

// pingIn returns the sequence number of the ping in a packet of memberlist, which always puts a ping first.
// found says that there is a ping, and alone says that the packet has nothing else.
func pingIn(b []byte) (seq uint32, found, alone bool) {
	b, isCompound := firstMessage(b)
	var p ping
	if len(b) == 0 || b[0] != typePing {
		return 0, false, false
	}
	if d := newDecoder(b[1:]); d.message(p.fields()) != nil {
		return 0, false, false
	}
	return p.seq, true, !isCompound
}

// rememberPing keeps the sequence number of a ping, for close.
func (t *transport) rememberPing(seq uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pings[t.pinged%len(t.pings)] = seq
	t.pinged++
}

// acknowledge answers a ping of memberlist on behalf of the peer. It reports false if the queue is full.
func (t *transport) acknowledge(seq uint32) bool {
	b := appendFields([]byte{typeAck}, (&ack{seq}).fields())
	select {
	case t.packets <- &memberlist.Packet{Buf: b, From: &net.UDPAddr{IP: t.self.AsSlice(), Port: Port}, Timestamp: time.Now()}:
		return true
	default:
		return false
	}
}

// PacketCh is where memberlist takes packets from.
func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.toMemberlist }

// StreamCh is where memberlist takes streams of others from.
func (t *transport) StreamCh() <-chan net.Conn { return t.streams }

// DialTimeout always fails, like WriteTo.
func (t *transport) DialTimeout(string, time.Duration) (net.Conn, error) { return nil, errNameless }

// DialAddressTimeout opens a stream to a stored gateway.
func (t *transport) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	peer, err := t.destination(to)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), min(timeout, streamTimeout))
	defer cancel()
	unregister := t.callOnClose(cancel)
	defer unregister()
	c, err := t.cfg.Open(ctx, peer)
	if err != nil {
		return nil, err
	}
	t.count.add(streamsOut)
	return t.wrap(c, time.Now().Add(streamTimeout)), nil
}

// Shutdown has nothing to do: close was called before.
func (t *transport) Shutdown() error { return nil }

// serve hands a stream of a peer to memberlist, and waits until the exchange is over. Each peer may have one stream,
// and memberlist gets at most maxStreams at a time. A stream waits for a free slot within its streamTimeout.
func (t *transport) serve(ctx context.Context, peer trust.GatewayID, c net.Conn) {
	defer func() { _ = c.Close() }() // an error does not matter, because the exchange is over
	if !t.startServing(peer) {
		t.count.add(dropStreams)
		return
	}
	defer t.stopServing(peer)
	end := time.Now().Add(streamTimeout)
	ctx, cancel := context.WithDeadline(ctx, end)
	defer cancel()
	select {
	case t.streamSlots <- struct{}{}:
		defer func() { <-t.streamSlots }()
	case <-ctx.Done():
		t.count.add(dropStreams)
		return
	case <-t.done:
		return
	}
	s := t.wrap(c, end)
	defer func() { _ = s.Close() }()
	select {
	case t.streams <- s:
		t.count.add(streamsIn)
	case <-ctx.Done():
		return
	case <-t.done:
		return
	}
	select {
	case <-s.closed:
	case <-ctx.Done():
	case <-t.done:
	}
}

// startServing notes that a peer has a stream. It reports false if the peer already has one, or is not another stored gateway.
func (t *transport) startServing(peer trust.GatewayID) bool {
	_, stored := t.filter.addr(peer)
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, ok := t.serving[peer]; ok || !stored || peer == t.filter.self {
		return false
	}
	t.serving[peer] = struct{}{}
	return true
}

func (t *transport) stopServing(peer trust.GatewayID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.serving, peer)
}

// joinName is the form of a member that memberlist's Join understands without a DNS lookup:
// name/[address]:port.
func joinName(id trust.GatewayID, addr netip.Addr) string {
	return id.String() + "/" + net.JoinHostPort(addr.String(), strconv.Itoa(Port))
}
