//go:build linux

package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/tun"
)

// memory is a measurement of one device without sockets and without a TUN interface. Its peers are
// devices of wireguard-go, which are idle while the clock runs.
//
// The measurement consists of passes. Each pass feeds the device a fixed number of batches, and times how long the device
// takes to put them out. To measure encryption, the batches are packets from memoryTUN. To measure decryption, they are
// messages from memoryBind, which the peers have encrypted before the pass.
//
// The size of a packet tells its purpose. Packets of the size of the MTU are the load: they are counted where they leave a
// device, and are not delivered. Shorter packets and messages serve the handshakes, and are delivered.
type memory struct {
	Decrypt  bool // measure decryption instead of encryption
	Peers    int
	Duration time.Duration
}

const (
	batch       = 45                     // packets of one read: a GSO packet of 64 KiB
	flows       = 4                      // for each peer
	inFlight    = 16 * batch             // packets that the device may hold before its source waits, as a TCP sender would
	maxPass     = 2048                   // batches in one pass
	lossTimeout = 200 * time.Millisecond // after this time without output, the packets in the device count as lost
	overhead    = 32                     // bytes that a transport message adds to a packet
)

// batchesPerPeer returns the number of batches for each peer in one pass. A pass has one batch for each 200 µs of the
// Duration, and at most maxPass batches. For decryption, the messages of a pass are encrypted ahead of time, which takes
// up to 128 MiB.
func (m memory) batchesPerPeer() int {
	return max(1, min(maxPass, int(m.Duration/(200*time.Microsecond)))/m.Peers)
}

// run returns the bit/s of inner packets that passed the device.
func (m memory) run(s settings) (float64, error) {
	if m.Peers < 1 || m.Peers > 64 || m.Duration <= 0 {
		return 0, errors.New("want 1 to 64 peers and a duration")
	}
	nodes := make([]*node, 1+m.Peers) // the device and its peers; all end with the process
	for i := range nodes {
		stores := m.Decrypt && i > 0 // the peers keep their messages, for the device to decrypt
		nodes[i] = newNode(byte(i), s.MTU, nodes, stores)
	}
	var peers []peer
	for _, n := range nodes[1:] {
		peers = append(peers, n.peer())
		if err := openWireguardGo(memoryTUN{n}, memoryBind{n}, n.number, nodes[0].peer()); err != nil {
			return 0, err
		}
	}
	open := openWgfast
	if s.Library {
		open = openWireguardGo
	}
	if err := open(memoryTUN{nodes[0]}, memoryBind{nodes[0]}, 0, peers...); err != nil {
		return 0, err
	}
	device := nodes[0]
	for _, n := range nodes[1:] { // a short packet completes the handshake
		n.packets <- tunRead{to: 0, count: 1, size: 100}
		select {
		case <-device.connected:
		case <-time.After(20 * time.Second):
			return 0, fmt.Errorf("no handshake with peer %d", n.number)
		}
	}
	var packets int64
	var elapsed time.Duration
	for warm := false; elapsed < m.Duration; warm = true { // the first pass only warms up
		// feed gives the device batch i of the pass. The batches go round the peers, and round the flows of each peer.
		feed := func(i int) {
			device.packets <- tunRead{to: byte(1 + i%m.Peers), flow: byte(i / m.Peers % flows), count: batch, size: s.MTU}
		}
		if m.Decrypt {
			if err := m.encryptAhead(nodes[1:]); err != nil {
				return 0, err
			}
			feed = func(i int) {
				n := nodes[1+i%m.Peers]
				device.messages <- datagrams{n.number, n.stored[i/m.Peers*batch:][:batch]}
			}
		}
		n, d := device.passed.measure(m.batchesPerPeer()*m.Peers, feed)
		if n == 0 {
			return 0, errors.New("no packet passed the device")
		}
		if warm {
			packets += n
			elapsed += d
		}
	}
	return float64(packets) * float64(s.MTU) * 8 / elapsed.Seconds(), nil
}

// encryptAhead fills the store of each peer with new messages, because the device would refuse used messages as replays.
func (m memory) encryptAhead(peers []*node) error {
	for _, n := range peers {
		batches := m.batchesPerPeer()
		for len(n.stored) < batches*batch {
			n.stored = append(n.stored, make([]byte, n.mtu+overhead))
		}
		n.filled.Store(0)
		n.passed.measure(batches, func(i int) { n.packets <- tunRead{flow: byte(i % flows), count: batch, size: n.mtu} })
		// measure gives up when the count stalls, but the store must be complete.
		for end := time.Now().Add(10 * time.Second); n.passed.count.Load() < int64(len(n.stored)); time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				return fmt.Errorf("peer %d lost packets", n.number)
			}
		}
	}
	return nil
}

// meter counts the full-sized packets that enter and leave a device. It also provides flow control: a batch enters only
// while fewer than inFlight packets are in the device, so that the device's queues do not overflow.
type meter struct {
	count   atomic.Int64  // the packets that have left the device in this pass
	entered atomic.Int64  // the packets that admit has let in, less those that were lost
	room    chan struct{} // tells admit that packets have left; capacity 1
	done    chan struct{} // tells measure that count has reached total; capacity 1
	total   atomic.Int64  // the packets of the whole pass
}

// add records that n packets have left the device.
func (m *meter) add(n int) {
	if n == 0 {
		return
	}
	if m.count.Add(int64(n)) >= m.total.Load() {
		notify(m.done)
	}
	notify(m.room)
}

func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// admit waits until the device has room for a batch. The device's own reader calls admit, because a separate goroutine
// that paced the device would need a core of its own.
func (m *meter) admit() {
	for m.entered.Load()-m.count.Load() >= inFlight {
		select {
		case <-m.room:
		case <-time.After(lossTimeout):
			m.entered.Store(m.count.Load()) // the missing packets are lost
		}
	}
	m.entered.Add(batch)
}

// measure runs one pass: it calls feed for each batch, and returns how many packets left the device and how long that took.
// If the device drops packets, the time includes the wait for those packets.
func (m *meter) measure(batches int, feed func(i int)) (int64, time.Duration) {
	m.count.Store(0)
	m.entered.Store(0)
	m.total.Store(int64(batches * batch))
	began := time.Now()
	for i := range batches {
		feed(i)
	}
	// Wait until all packets have left, or until the count stops rising.
	for before := int64(-1); before != m.count.Load() && m.count.Load() < m.total.Load(); {
		before = m.count.Load()
		select {
		case <-m.done:
			before = -1 // check the count again, because the signal may be left over from the previous pass
		case <-time.After(2 * lossTimeout):
		}
	}
	return m.count.Load(), time.Since(began)
}

// tunRead describes the packets that one read of the interface returns.
type tunRead struct {
	to, flow    byte // the number of the destination node, and of the flow
	count, size int  // the number of packets, and the bytes of each
}

// datagrams is one GRO message of the socket.
type datagrams struct {
	from     byte // the number of the sending node
	messages [][]byte
}

// node is the simulated interface and socket of one device. Node n has the prefix 10.n.0.0/16 and the endpoint 192.0.2.n.
// Node 0 belongs to the measured device.
type node struct {
	number    byte
	mtu       int
	network   []*node        // all nodes, by number
	packets   chan tunRead   // what the device reads from its interface
	messages  chan datagrams // what the device reads from its socket
	connected chan struct{}  // a short packet has reached the interface
	events    chan tun.Event
	passed    meter
	payload   []byte // zeros, of the size of the MTU

	stores bool         // full-sized messages are kept in stored, not discarded
	stored [][]byte     // the messages that were encrypted ahead of a pass
	filled atomic.Int64 // the number of new messages in stored

	mu     sync.Mutex    // guards closed
	closed chan struct{} // closing it ends the reads of the open socket; nil while no socket is open
}

func newNode(number byte, mtu int, network []*node, stores bool) *node {
	return &node{
		number: number, mtu: mtu, network: network, stores: stores, payload: make([]byte, mtu),
		passed:  meter{room: make(chan struct{}, 1), done: make(chan struct{}, 1)},
		packets: make(chan tunRead, maxPass), messages: make(chan datagrams, maxPass),
		connected: make(chan struct{}, len(network)), events: make(chan tun.Event),
	}
}

// peer returns the node as the other devices configure it.
func (n *node) peer() peer {
	return peer{n.number, fmt.Sprintf("192.0.2.%d:51820", n.number), netip.PrefixFrom(netip.AddrFrom4([4]byte{10, n.number}), 16)}
}

// memoryTUN is the tun.Device of a node.
type memoryTUN struct{ *node }

// Read returns UDP datagrams of one flow.
func (t memoryTUN) Read(bufs [][]byte, sizes []int, offset int) (int, error) {
	r := <-t.packets
	if r.size == t.mtu {
		t.passed.admit()
	}
	header := [28]byte{
		0: 0x45, 8: 64, 9: 17, // IPv4, the TTL, UDP
		12: 10, 13: t.number, 15: 1, // the source address
		16: 10, 17: r.to, 19: 1, // the destination address
		20: 4, 21: r.flow, 22: 4, // the ports
	}
	binary.BigEndian.PutUint16(header[2:], uint16(r.size))     // the total length
	binary.BigEndian.PutUint16(header[24:], uint16(r.size-20)) // the UDP length
	for i := range r.count {
		sizes[i] = copy(bufs[i][offset:], t.payload[:r.size])
		copy(bufs[i][offset:], header[:])
	}
	return r.count, nil
}

// Write counts and discards full-sized packets. A shorter packet signals a completed handshake.
func (t memoryTUN) Write(bufs [][]byte, offset int) (int, error) {
	full := 0
	for _, b := range bufs {
		if len(b)-offset == t.mtu {
			full++
		} else {
			t.connected <- struct{}{}
		}
	}
	t.passed.add(full)
	return len(bufs), nil
}

func (t memoryTUN) MTU() (int, error)        { return t.mtu, nil }
func (t memoryTUN) Events() <-chan tun.Event { return t.events }
func (memoryTUN) Name() (string, error)      { return "memory", nil }
func (memoryTUN) File() *os.File             { return nil }
func (memoryTUN) BatchSize() int             { return conn.IdealBatchSize }
func (memoryTUN) Close() error               { return nil }

// memoryBind is the conn.Bind of a node. Only messages that are not full-sized reach their peer.
type memoryBind struct{ *node }

func (b memoryBind) Open(port uint16) ([]conn.ReceiveFunc, uint16, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	closed := make(chan struct{})
	b.closed = closed
	endpoints := make([]conn.Endpoint, len(b.network))
	for i, n := range b.network {
		endpoints[i] = &conn.StdNetEndpoint{AddrPort: netip.MustParseAddrPort(n.peer().endpoint)}
	}
	return []conn.ReceiveFunc{func(bufs [][]byte, sizes []int, from []conn.Endpoint) (n int, _ error) {
		// Like recvmmsg, wait for the first message, and then take all further messages that wait and fit.
		for n == 0 || (len(b.messages) > 0 && n+batch <= len(bufs)) {
			select {
			case <-closed:
				return 0, net.ErrClosed
			case d := <-b.messages:
				for _, m := range d.messages {
					sizes[n], from[n] = copy(bufs[n], m), endpoints[d.from]
					n++
				}
			}
		}
		return n, nil
	}}, port, nil
}

func (b memoryBind) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed != nil {
		close(b.closed)
		b.closed = nil
	}
	return nil
}

// Send delivers short messages, such as handshakes, to their node. It only counts full-sized messages, and keeps them if the
// node stores messages.
func (b memoryBind) Send(bufs [][]byte, to conn.Endpoint) error {
	full := 0
	for _, m := range bufs {
		if len(m) != b.mtu+overhead {
			target := b.network[to.DstIP().As4()[3]] // the last byte of an endpoint's address is the number of its node
			target.messages <- datagrams{b.number, [][]byte{append([]byte(nil), m...)}}
			continue
		}
		full++
		if b.stores {
			copy(b.stored[b.filled.Add(1)-1], m)
		}
	}
	b.passed.add(full)
	return nil
}

func (memoryBind) ParseEndpoint(s string) (conn.Endpoint, error) {
	to, err := netip.ParseAddrPort(s)
	return &conn.StdNetEndpoint{AddrPort: to}, err
}

func (memoryBind) SetMark(uint32) error { return nil }
func (memoryBind) BatchSize() int       { return conn.IdealBatchSize }
