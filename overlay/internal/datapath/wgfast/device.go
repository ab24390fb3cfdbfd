package wgfast

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/ratelimiter"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/egress"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/fq"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/offload"
)

// Config is what New needs.
type Config struct {
	// Interface has the packets of the host. The device closes it.
	Interface tun.Device
	// Bind sends and receives messages.
	Bind conn.Bind
	// Egress has the send queues. The device closes it. With nil, the device has queues of its own.
	Egress *egress.Sender
	// Compact sizes the packet buffers by the MTU of Interface, which must not change then. Bind must end a batch
	// before a datagram that does not fit its buffer. Otherwise each buffer takes the largest packet.
	Compact bool
	// Offload has the switch of TUN GRO.
	Offload offload.Switches
	// Private is our static key.
	Private Key
	// Trouble is called for errors that no call can return, often many in a row. It may be nil.
	Trouble func(what string, err error)
	// NoRoute is called with the destination of packets that no peer has. It must not block, and may be nil.
	NoRoute func(netip.Addr)
	// Now is the wall clock for the timestamps of handshake initiations; nil means time.Now.
	Now func() time.Time
}

// Device is a WireGuard device. Its methods are safe for concurrent use.
type Device struct {
	take atomic.Pointer[func([]byte) bool] // see Divert

	identity  identity
	guard     *guard
	tun       tun.Device
	bind      conn.Bind
	report    func(string, error)
	noRoute   func(netip.Addr)
	began     time.Time
	wallClock func() time.Time
	longest   int // packet that the interface gives
	mtu       atomic.Int32
	ending    atomic.Bool // errors are of no interest any more
	running   atomic.Bool // the bind is open

	offload offload.Disabled
	drops   drops

	index  index
	routes routes
	sender *sender

	calls   chan call // handshake messages
	loaded  atomic.Int64
	limiter ratelimiter.Ratelimiter

	configuring sync.RWMutex // held by Configure

	mu     sync.Mutex // guards the rest
	peers  map[Key]*Peer
	up     bool
	closed bool
	port   uint16
	fns    sync.WaitGroup // of the open bind

	background sync.WaitGroup
}

// writer takes packets for the interface.
type writer interface {
	Write(bufs [][]byte, offset int) (int, error)
}

// ErrClosed is returned by a closed device.
var ErrClosed = fmt.Errorf("wireguard device: %w", os.ErrClosed)

// New makes a device without peers. It takes over the interface, also if it fails.
func New(c Config) (*Device, error) {
	id, err := newIdentity(c.Private)
	if err != nil {
		return nil, errors.Join(err, c.Interface.Close())
	}
	mtu, err := c.Interface.MTU()
	if err != nil {
		return nil, errors.Join(err, c.Interface.Close())
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	d := &Device{
		identity: id, guard: newGuard(&id.public), tun: c.Interface, bind: c.Bind, report: c.Trouble, noRoute: c.NoRoute,
		began: time.Now(), wallClock: c.Now, index: index{owners: make(map[uint32]owner)}, calls: make(chan call, maxCalls), peers: make(map[Key]*Peer),
	}
	if d.longest = maxPacket; c.Compact {
		d.longest = mtu
	}
	d.mtu.Store(int32(mtu))
	if c.Egress == nil {
		c.Egress = egress.NewSender()
	}
	d.sender = newSender(d, c.Egress)
	d.offload = c.Offload.Resolve()
	d.limiter.Init()
	// All end in Close.
	d.background.Go(func() {
		if t, ok := d.tun.(interface{ AwaitStart() }); ok { // see wgdev.Config.Start
			t.AwaitStart()
		}
		d.readInterface()
	})
	d.background.Go(d.followInterface)
	for range min(runtime.GOMAXPROCS(0), maxAnswerers) {
		d.background.Go(d.answer)
	}
	return d, nil
}

// now is the monotonic clock of sessions.
func (d *Device) now() time.Duration { return time.Since(d.began) + 1 }

func (d *Device) trouble(what string, err error) {
	if d.report != nil && !d.ending.Load() {
		d.report(what, err)
	}
}

// followInterface opens the bind while the interface is up.
func (d *Device) followInterface() {
	for event := range d.tun.Events() {
		if event&tun.EventMTUUpdate != 0 {
			if mtu, err := d.tun.MTU(); err == nil && mtu > 0 {
				d.mtu.Store(int32(min(mtu, maxPacket-overhead)))
			}
		}
		if event&tun.EventUp != 0 {
			if err := d.Up(); err != nil {
				d.trouble("open the port", err)
			}
		}
		if event&tun.EventDown != 0 {
			d.down()
		}
	}
}

// Up begins to carry packets. It returns the error of the bind.
func (d *Device) Up() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return ErrClosed
	}
	if d.up {
		return nil
	}
	fns, port, err := d.bind.Open(d.port)
	if err != nil {
		return err
	}
	d.up, d.port = true, port
	d.running.Store(true)
	for _, f := range fns {
		d.fns.Go(func() { d.serve(f) }) // ends with the bind
	}
	return nil
}

// down stops carrying packets and ends all sessions.
func (d *Device) down() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.up {
		return
	}
	d.up = false
	d.running.Store(false)
	if err := d.bind.Close(); err != nil {
		d.trouble("close the port", err)
	}
	d.fns.Wait()
	for _, p := range d.peers {
		p.erase()
	}
}

// Close ends everything and waits for it.
func (d *Device) Close() error {
	d.mu.Lock()
	if d.closed {
		d.mu.Unlock()
		return nil
	}
	d.closed = true
	d.mu.Unlock()
	d.ending.Store(true)
	err := d.tun.Close()
	d.sender.Close()
	d.down()
	d.mu.Lock()
	peers := d.peers
	d.peers = nil // no more can be added
	d.mu.Unlock()
	for _, p := range peers {
		p.stop()
	}
	close(d.calls)
	d.background.Wait()
	d.limiter.Close()
	return err
}

// Configure runs change, and answers no initiation meanwhile. A peer that had a session before its prefixes
// would lose its first packets.
func (d *Device) Configure(change func() error) error {
	d.configuring.Lock()
	defer d.configuring.Unlock()
	return change()
}

// configuredPeer is peer after a Configure that is in progress.
func (d *Device) configuredPeer(public Key) *Peer {
	d.configuring.RLock()
	defer d.configuring.RUnlock()
	return d.peer(public)
}

// AddPeer adds a peer, or changes the endpoint of one. Packets go there only,
// wherever others come from.
func (d *Device) AddPeer(public, preshared Key, endpoint conn.Endpoint) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return ErrClosed
	}
	if d.peers[public] != nil {
		return nil
	}
	relation, err := d.identity.relate(public, preshared)
	if err != nil {
		return err
	}
	p := &Peer{device: d, endpoint: endpoint, relation: relation}
	p.wake = p.ring
	p.out.queue.Peer, p.out.burstLimit = p, fq.MaxBurst
	d.peers[public] = p
	return nil
}

// RemovePeer forgets a peer.
func (d *Device) RemovePeer(public Key) {
	d.mu.Lock()
	p := d.peers[public]
	delete(d.peers, public)
	d.mu.Unlock()
	if p != nil {
		d.routes.forget(p)
		p.stop()
	}
}

// Allow gives a prefix to a peer, at once if another one has it.
func (d *Device) Allow(public Key, prefix netip.Prefix) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if p := d.peers[public]; p != nil {
		d.routes.set(prefix, p)
	}
}

// Disallow takes a prefix away from a peer, if it has it.
func (d *Device) Disallow(public Key, prefix netip.Prefix) {
	d.routes.remove(prefix, d.peer(public))
}

func (d *Device) peer(public Key) *Peer {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.peers[public]
}
