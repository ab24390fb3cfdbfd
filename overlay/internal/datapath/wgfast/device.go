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
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Config configures a Device.
type Config struct {
	// Interface exchanges plaintext packets with the host. The device closes the interface.
	Interface tun.Device
	// Bind sends and receives messages.
	Bind conn.Bind
	// Egress has the send queues, which the device closes. With nil, the device creates its own queues.
	Egress *egress.Sender
	// Compact saves memory: it sizes the packet buffers by the MTU of Interface, not for the largest possible packet.
	// With Compact, the MTU must not change, and Bind must end a batch before a datagram that does not fit its buffer.
	Compact bool
	// Offload says whether the device may coalesce the packets that it writes to Interface (TUN GRO).
	Offload meshtypes.Offload
	// AES makes the device accept AES-256-GCM from every peer. The device sends with that cipher while the method UsesAES
	// of the peer's endpoint reports true. The caller must have checked aesgcm.Available.
	AES bool
	// Private is the static private key.
	Private Key
	// OnError is called for errors in the background, often many times in a row. It may be nil.
	OnError func(operation string, err error)
	// NoRoute is called with a destination that is in no peer's allowed IPs. It must not block, and may be nil.
	NoRoute func(netip.Addr)
	// OnInitiation is called with the sender of each authentic initiation, also if the device refuses the initiation as a
	// replay. A sender that is not a peer is reported too, and is not authenticated. OnInitiation must not block, and may be nil.
	OnInitiation func(Key)
	// Now is the wall clock for the timestamps of handshake initiations; nil means time.Now.
	Now func() time.Time
	// Slack returns how much later than usual an answer arrives, because this host is overloaded. It may be nil.
	Slack func() time.Duration
}

// Device is a WireGuard device. It is up, with an open bind, from Up or from the interface's event "up" until the
// interface goes down. Going down erases the sessions, and keeps the peers and their allowed IPs. Close is final.
//
// The methods of a Device are safe for concurrent use.
type Device struct {
	take atomic.Pointer[func([]byte) bool] // the callback of Divert; nil while no packets are diverted

	identity      identity
	aes           bool // Config.AES
	cookieChecker *cookieChecker
	tun           tun.Device
	bind          conn.Bind
	onError       func(string, error)
	noRoute       func(netip.Addr)
	onInitiation  func(Key)
	started       time.Time // the origin of the monotonic clock; see now
	wallClock     func() time.Time
	maxPacketSize int // the size of the largest packet that the interface returns
	mtu           atomic.Int32
	closing       atomic.Bool // Close has begun, so errors are no longer reported
	running       atomic.Bool // the bind is open

	offload offload.Disabled // the offloads that must not be used for writes to the interface
	drops   drops

	indices    indexTable
	allowedIPs allowedIPs
	sender     *sender

	window         handshakeWindow         // bounds the handshakes that this device has initiated
	handshakeQueue chan queuedHandshake    // from the receivers to the handshake workers
	underLoadUntil atomic.Int64            // on the monotonic clock of the device
	limiter        ratelimiter.Ratelimiter // limits the handshake messages of each IP address under load
	refunds        refunds                 // the tokens of limiter that authentic handshakes have earned back

	configuring sync.RWMutex // held by Configure; a handshake worker waits for it before it answers an initiation

	mu        sync.Mutex // guards the fields below
	peers     map[Key]*Peer
	up        bool
	closed    bool
	port      uint16         // the UDP port of the last Up, which the next Up opens again; 0 before the first Up
	receivers sync.WaitGroup // the goroutines that read the open bind

	background sync.WaitGroup // the goroutines that New starts
}

// writer writes packets to the interface.
type writer interface {
	Write(bufs [][]byte, offset int) (int, error)
}

// ErrClosed is returned by a closed device.
var ErrClosed = fmt.Errorf("wireguard device: %w", os.ErrClosed)

// New makes a device without peers. The device owns the interface, and New closes the interface if it fails.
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
		identity:       id,
		aes:            c.AES,
		cookieChecker:  newCookieChecker(&id.public),
		tun:            c.Interface,
		bind:           c.Bind,
		onError:        c.OnError,
		noRoute:        c.NoRoute,
		onInitiation:   c.OnInitiation,
		started:        time.Now(),
		wallClock:      c.Now,
		indices:        indexTable{entries: make(map[uint32]indexEntry)},
		handshakeQueue: make(chan queuedHandshake, handshakeQueueSize),
		peers:          make(map[Key]*Peer),
	}
	d.maxPacketSize = maxPacket
	if c.Compact {
		d.maxPacketSize = mtu
	}
	d.mtu.Store(int32(mtu))
	d.window.slack = c.Slack
	if c.Egress == nil {
		c.Egress = egress.NewSender()
	}
	d.sender = newSender(d, c.Egress)
	d.offload = offload.Resolve(c.Offload)
	d.limiter.Init()
	// Close ends these goroutines.
	d.background.Go(func() {
		// The owner of the interface may delay the first read (wgdev.Config.Start).
		if t, ok := d.tun.(interface{ AwaitStart() }); ok {
			t.AwaitStart()
		}
		d.readInterface()
	})
	d.background.Go(d.watchInterface)
	for range min(runtime.GOMAXPROCS(0), maxHandshakeWorkers) {
		d.background.Go(d.runHandshakeWorker)
	}
	return d, nil
}

// now reads the monotonic clock of sessions and timers. The result is never zero, because zero stands for "not set".
func (d *Device) now() time.Duration { return time.Since(d.started) + 1 }

func (d *Device) reportError(operation string, err error) {
	if d.onError != nil && !d.closing.Load() {
		d.onError(operation, err)
	}
}

func (d *Device) reportInitiation(from Key) {
	if d.onInitiation != nil {
		d.onInitiation(from)
	}
}

// watchInterface follows the events of the interface. It tracks the MTU, and keeps the bind open while the interface
// is up.
func (d *Device) watchInterface() {
	for event := range d.tun.Events() {
		if event&tun.EventMTUUpdate != 0 {
			if mtu, err := d.tun.MTU(); err == nil && mtu > 0 {
				d.mtu.Store(int32(min(mtu, maxPacket-overhead)))
			}
		}
		if event&tun.EventUp != 0 {
			if err := d.Up(); err != nil {
				d.reportError("open the port", err)
			}
		}
		if event&tun.EventDown != 0 {
			d.down()
		}
	}
}

// Up opens the bind and starts forwarding. It returns ErrClosed or the error of the bind.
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
	d.up = true
	d.port = port
	d.running.Store(true)
	for _, f := range fns {
		d.receivers.Go(func() { d.serveSocket(f) }) // ends with the bind
	}
	return nil
}

// down closes the bind and erases all sessions.
func (d *Device) down() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.up {
		return
	}
	d.up = false
	d.running.Store(false)
	if err := d.bind.Close(); err != nil {
		d.reportError("close the port", err)
	}
	d.receivers.Wait()
	for _, p := range d.peers {
		p.erase()
	}
}

// Close closes the interface and the bind, and waits for all goroutines of the device.
func (d *Device) Close() error {
	d.mu.Lock()
	if d.closed {
		d.mu.Unlock()
		return nil
	}
	d.closed = true
	d.mu.Unlock()
	d.closing.Store(true)
	err := d.tun.Close()
	d.sender.Close()
	d.down()
	d.mu.Lock()
	peers := d.peers
	d.peers = nil // AddPeer refuses new peers from now on
	d.mu.Unlock()
	for _, p := range peers {
		p.stop()
	}
	close(d.handshakeQueue)
	d.background.Wait()
	d.limiter.Close()
	return err
}

// Configure runs change, and the device answers no initiation meanwhile. Otherwise a new peer could get a session
// before its allowed IPs, and the device would drop the peer's first packets.
func (d *Device) Configure(change func() error) error {
	d.configuring.Lock()
	defer d.configuring.Unlock()
	return change()
}

// configuredPeer looks up a peer after waiting for a running Configure.
func (d *Device) configuredPeer(public Key) *Peer {
	d.configuring.RLock()
	defer d.configuring.RUnlock()
	return d.peer(public)
}

// AddPeer adds a peer, and leaves an existing peer unchanged. Messages to the peer always go to endpoint, whatever
// the source of the peer's messages is.
func (d *Device) AddPeer(public, preshared Key, endpoint conn.Endpoint) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return ErrClosed
	}
	if d.peers[public] != nil {
		return nil
	}
	keys, err := d.identity.precompute(public, preshared)
	if err != nil {
		return err
	}
	p := &Peer{device: d, endpoint: endpoint, keys: keys}
	p.timerCallback = p.runTimers
	p.out.queue.Peer = p
	p.out.burstLimit = fq.MaxBurst
	d.peers[public] = p
	return nil
}

// RemovePeer removes a peer with its allowed IPs and sessions.
func (d *Device) RemovePeer(public Key) {
	d.mu.Lock()
	p := d.peers[public]
	delete(d.peers, public)
	d.mu.Unlock()
	if p != nil {
		d.allowedIPs.removePeer(p)
		p.stop()
	}
}

// Allow adds a prefix to the allowed IPs of a peer. If another peer has the prefix, the prefix moves atomically.
func (d *Device) Allow(public Key, prefix netip.Prefix) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if p := d.peers[public]; p != nil {
		d.allowedIPs.set(prefix, p)
	}
}

// Disallow removes a prefix from the allowed IPs of a peer. A prefix of another peer stays.
func (d *Device) Disallow(public Key, prefix netip.Prefix) {
	d.allowedIPs.remove(prefix, d.peer(public))
}

func (d *Device) peer(public Key) *Peer {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.peers[public]
}
