package wgdev

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/netstack"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgfast"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// userspace is a Device whose WireGuard runs in this process. The Driver forwards the packets. userspace validates changes
// against its table, and wraps both ends of the Driver: the Bind to observe handshakes for the retrier, and the
// interface to notice its failure.
type userspace struct {
	name     string
	mtu      int
	bind     *handshakeObserver
	endpoint func(trust.GatewayID) string // Config.EndpointText
	driver   Driver
	tun      *guardedTUN
	stack    *netstack.Stack       // nil unless in process
	uapi     *uapiServer           // nil without a control socket
	table    atomic.Pointer[table] // the configured peers and prefixes
	retrier  *retrier              // starts and retries handshakes

	counting sync.Mutex                      // guards before
	before   map[trust.ExchangeKey]PeerStats // counters of peers from before they were recreated

	applying    sync.Mutex     // one Apply at a time; guards secrets
	secrets     secrets        // the preshared keys
	starters    sync.WaitGroup // retrier.run and startAfter
	uapiRunning sync.WaitGroup // uapi.run
	closing     chan struct{}
	once        sync.Once
	done        chan struct{}
	err         error // of Close; valid once done is closed
}

// openUserspace takes over t, also when it fails.
func openUserspace(c Config, t tun.Device, stack *netstack.Stack, mtu int, newDriver driverFactory) (Device, error) {
	d := &userspace{
		mtu:      mtu,
		endpoint: c.EndpointText,
		stack:    stack,
		secrets:  make(secrets),
		tun:      newGuardedTUN(t),
		closing:  make(chan struct{}),
		done:     make(chan struct{}),
		before:   make(map[trust.ExchangeKey]PeerStats),
	}
	d.table.Store(&table{own: trust.ExchangeKey(c.PrivateKey.PublicKey().Bytes())})
	if c.Kind == meshtypes.DeviceTUN {
		d.name = c.Name
	}
	if c.Start != nil {
		d.tun.started = make(chan struct{})
	}
	d.retrier = newRetrier(d, d.table.Load().own, c.Control)
	c.onInitiation = func(from wgfast.Key) { d.retrier.onInitiationFrom(trust.ExchangeKey(from)) }
	if c.UseWireGuardGo { // It does not report the sender of an initiation, so the retrier decrypts the message again.
		d.retrier.senderOf = func(b []byte) (trust.ExchangeKey, bool) { return initiationSender(c.PrivateKey, b) }
	}
	d.bind = newHandshakeObserver(c.Bind, d.retrier)
	var err error
	if d.driver, err = newDriver(c, d.tun, d.bind); err != nil {
		return nil, err
	}
	// The interface of a TUN device is still down; the driver starts when it comes up.
	if c.Kind != meshtypes.DeviceTUN {
		if err := d.driver.Up(); err != nil {
			d.driver.Close()
			return nil, fmt.Errorf("start wireguard: %w", err)
		}
	}
	if c.ControlSocket && c.Name != "" {
		if d.uapi, err = listenUAPI(uapiDir, c.Name, d.driver.write); err != nil {
			c.Logger.Warn("no control socket for wg", "err", err)
		}
	}
	// All end in Close; the last one closes the device if its interface goes away.
	d.starters.Go(func() { d.retrier.run(d.closing) })
	if c.Start != nil {
		d.starters.Go(func() { d.startAfter(c.Start) })
	}
	if d.uapi != nil {
		d.uapiRunning.Go(d.uapi.run)
	}
	go d.closeOnFailure()
	return d, nil
}

// startAfter waits for Config.Start, and then lets the driver read packets. It brings the driver up first, which opens
// the port, because a driver that is down drops the packets that it reads.
func (d *userspace) startAfter(start <-chan struct{}) {
	select {
	case <-start:
		_ = d.driver.Up() // The interface's up event repeats the call, and logs an error.
		close(d.tun.started)
	case <-d.closing:
	}
}

// Resume prepares a TUN device that was taken over from the previous run. Its peers start handshakes when they see the
// restart, and those handshakes should succeed at the first try. Call Resume before any path is validated.
//
// Resume opens the port, so that no initiation of a peer is lost. It also makes this side initiate to those peers. Those
// initiations go nowhere, because there is no path yet. But WireGuard then holds back further initiations, which would
// collide with the initiations of the peers. The peers in idle have no session to renew, and start no handshake.
func Resume(d Device, idle []trust.ExchangeKey) {
	u, ok := d.(*userspace)
	if !ok {
		return
	}
	if u.driver.Up() == nil { // After an error, the interface's up event repeats the call, and logs the error.
		for key := range u.table.Load().peers {
			if !slices.Contains(idle, key) {
				u.driver.Initiate(key, false) // false: no restart
			}
		}
	}
}

func (d *userspace) Apply(ctx context.Context, changes engine.Changes) error {
	d.applying.Lock()
	defer d.applying.Unlock()
	if d.isClosed() {
		return ErrClosed
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	next, err := d.table.Load().with(changes) // This validates all changes before the first is made.
	if err != nil {
		return err
	}
	endpoints, err := parseEndpoints(d.bind, d.endpoint, changes)
	if err != nil {
		return err
	}
	d.bind.trackEndpoints(changes, endpoints)
	if err := d.set(changes); err != nil {
		if d.isClosed() {
			return ErrClosed
		}
		return err
	}
	d.table.Store(next)
	d.counting.Lock()
	defer d.counting.Unlock()
	for _, c := range changes {
		switch c.Op {
		case engine.AddPeer:
			d.retrier.onPeerAdded(c.Key)
		case engine.RemovePeer:
			delete(d.before, c.Key)
		}
	}
	return nil
}

// Peers reads the allowed IPs back from the driver.
func (d *userspace) Peers() []Peer {
	if d.isClosed() {
		return nil
	}
	states, err := d.driver.states()
	if err != nil {
		return nil
	}
	allowed := make(map[trust.ExchangeKey][]netip.Prefix, len(states))
	ids := make(map[trust.ExchangeKey]trust.GatewayID, len(states))
	known := d.table.Load()
	for key, s := range states {
		ids[key] = known.peers[key]
		allowed[key] = s.allowed
	}
	return (&table{peers: ids}).listWith(allowed)
}

func (d *userspace) Stats() map[trust.ExchangeKey]PeerStats {
	out := d.driverStats()
	d.counting.Lock()
	defer d.counting.Unlock()
	for key, s := range out {
		out[key] = s.plus(d.before[key])
	}
	return out
}

// driverStats returns the driver's own counters, which start over when a peer is recreated. The result is empty when the
// driver is closed.
func (d *userspace) driverStats() map[trust.ExchangeKey]PeerStats {
	out := make(map[trust.ExchangeKey]PeerStats, len(d.table.Load().peers))
	_ = d.driver.Stats(func(key trust.ExchangeKey, rx, tx uint64, handshake time.Time) {
		out[key] = PeerStats{rx, tx, handshake}
	})
	return out
}

// The next four methods implement handshaker, through which the retrier starts and watches handshakes.

func (d *userspace) lastHandshakes() (func(trust.ExchangeKey) (time.Time, bool), error) {
	return d.driver.LastHandshakes()
}

func (d *userspace) initiate(key trust.ExchangeKey, restart bool) bool {
	return d.driver.Initiate(key, restart)
}
func (d *userspace) rekey(key trust.ExchangeKey) { d.driver.Rekey(key) }

// recreate removes a peer and adds it again with its prefixes. The driver's counters then start over, so recreate saves
// them in d.before.
func (d *userspace) recreate(key trust.ExchangeKey) {
	d.applying.Lock()
	defer d.applying.Unlock()
	changes := d.table.Load().recreation(key)
	stats, known := d.driverStats()[key]
	if len(changes) == 0 || !known {
		return
	}
	d.counting.Lock()
	d.before[key] = stats.plus(d.before[key])
	d.counting.Unlock()
	_ = d.set(changes) // fails only when the device is closed
}

func (d *userspace) Restart(key trust.ExchangeKey) error  { return d.requestSession(key, true) }
func (d *userspace) Initiate(key trust.ExchangeKey) error { return d.requestSession(key, false) }

// requestSession asks the retrier for a handshake. With restart, the current session is discarded.
func (d *userspace) requestSession(key trust.ExchangeKey, restart bool) error {
	if d.isClosed() {
		return ErrClosed
	}
	if _, known := d.table.Load().peers[key]; !known {
		return ErrNoPeer
	}
	d.retrier.request(key, restart)
	return nil
}

func (d *userspace) Netstack() *netstack.Stack { return d.stack }
func (d *userspace) Name() string              { return d.name }
func (d *userspace) MTU() int                  { return d.mtu }
func (d *userspace) Done() <-chan struct{}     { return d.done }

func (d *userspace) Err() error {
	select {
	case <-d.tun.failed:
		return fmt.Errorf("interface %s went away: %w", d.name, d.tun.cause)
	default:
		return nil
	}
}

// Close stops the users of the driver before it closes the driver. A handshake that begins while wireguard-go closes
// would write to a closed queue.
func (d *userspace) Close() error {
	d.once.Do(func() {
		close(d.closing)
		d.starters.Wait()
		var errs []error
		if d.uapi != nil {
			errs = append(errs, d.uapi.close())
		}
		d.driver.Close()
		d.uapiRunning.Wait()
		d.err = errors.Join(append(errs, d.tun.closeErr)...)
		close(d.done)
	})
	<-d.done
	return d.err
}

func (d *userspace) isClosed() bool {
	select {
	case <-d.closing:
		return true
	default:
		return false
	}
}

// closeOnFailure closes the device if its interface fails.
func (d *userspace) closeOnFailure() {
	select {
	case <-d.tun.failed:
		_ = d.Close() // later calls return its error
	case <-d.closing:
	}
}
