package wgdev

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/netstack"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// kernel is a Device on the kernel's WireGuard. The kernel has a UDP socket of its own. The caller redirects the
// WireGuard packets that arrive at the gateway's port to that socket.
//
// The kernel does not use the Bind and reports no events, so run polls the interface. It sets each peer's endpoint to the
// validated path, tells the virtual endpoints of the traffic, and restarts the sessions that a peer has lost.
//
// The interface survives a killed process and keeps forwarding. The next run adopts it with its
// sessions; the first Apply then removes what is no longer wanted.
type kernel struct {
	name     string
	mtu      int
	port     uint16
	log      *slog.Logger
	client   kernelClient
	bind     conn.Bind
	endpoint func(trust.GatewayID) string // Config.EndpointText
	dummy    wgtypes.Key                  // the key of a temporary peer, to which a prefix moves to be removed; see kernelBatch
	retrier  *retrier                     // starts and retries handshakes
	table    atomic.Pointer[table]        // the configured peers and prefixes

	applying sync.Mutex                           // allows one change at a time, and guards the next four fields
	adopted  bool                                 // peers of an earlier run may still be configured
	before   map[trust.ExchangeKey]PeerStats      // counters of peers from before they were recreated
	suspects map[trust.ExchangeKey]suspectSession // added by Restart, and resolved by checkSuspects
	secrets  secrets                              // the preshared keys

	endpointsMu sync.Mutex                          // guards endpoints
	endpoints   map[trust.ExchangeKey]conn.Endpoint // the virtual endpoints, which know the validated paths

	applied chan struct{}         // capacity 1; makes run poll at once after an Apply
	sent    map[wgtypes.Key]int64 // the bytes sent to each peer as of the last poll; used by run only

	running sync.WaitGroup // retrier.run and run
	keep    atomic.Bool    // Close leaves the interface
	closing chan struct{}
	once    sync.Once
	done    chan struct{}
	cause   atomic.Pointer[error] // why the device ended by itself
	err     error                 // of Close; valid once done is closed
}

// suspectSession is a session that the peer may have lost in a restart.
type suspectSession struct {
	since time.Time // when Restart was called
	stats PeerStats // the peer's counters at that time
}

const (
	// pollInterval is how often endpoints are compared with the validated paths. The kernel moves an
	// endpoint to the source of any authenticated packet.
	pollInterval = time.Second
	// suspectTime is how long a suspect session has to show that it works.
	suspectTime = 2 * time.Second
)

func openKernel(c Config, k KernelConfig, mtu int) (KernelDevice, error) {
	found, err := hostnet.AddWireGuard(c.Name, k.Owner, mtu)
	if err != nil {
		return nil, fmt.Errorf("open interface %s: %w", c.Name, err)
	}
	client, err := wgctrl.New() // after the interface, which loads the module
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open interface %s: %w", c.Name, err), hostnet.RemoveWireGuard(c.Name, k.Owner))
	}
	d, err := newKernel(c, ownedInterface{client, c.Name, k.Owner}, mtu, found)
	if err != nil {
		return nil, fmt.Errorf("open interface %s: %w", c.Name, err)
	}
	return d, nil
}

// kernelClient is the part of wgctrl that the driver uses. Close also deletes the interface.
type kernelClient interface {
	Device(name string) (*wgtypes.Device, error)
	ConfigureDevice(name string, c wgtypes.Config) error
	Close() error
}

// ownedInterface is the kernelClient of a real interface.
type ownedInterface struct {
	*wgctrl.Client
	name, owner string
}

func (i ownedInterface) Close() error {
	return errors.Join(hostnet.RemoveWireGuard(i.name, i.owner), i.Client.Close())
}

// newKernel owns client, also when it fails. found says that an earlier run left the interface.
func newKernel(c Config, client kernelClient, mtu int, found bool) (_ *kernel, err error) {
	defer func() {
		if err != nil {
			err = errors.Join(err, client.Close())
		}
	}()
	privateKey := wgtypes.Key(c.PrivateKey.Bytes())
	dummy, err := wgtypes.GenerateKey()
	if err != nil {
		return nil, err
	}
	have, err := client.Device(c.Name)
	if err == nil && have.PrivateKey != privateKey { // An adopted interface keeps its sessions only with the same key.
		err = client.ConfigureDevice(c.Name, wgtypes.Config{PrivateKey: &privateKey})
	}
	if err != nil {
		return nil, err
	}
	d := &kernel{
		name: c.Name, mtu: mtu, port: uint16(have.ListenPort), log: c.Logger, client: client,
		bind: c.Bind, endpoint: c.EndpointText, dummy: dummy.PublicKey(), adopted: found, secrets: make(secrets),
		before: make(map[trust.ExchangeKey]PeerStats), suspects: make(map[trust.ExchangeKey]suspectSession),
		endpoints: make(map[trust.ExchangeKey]conn.Endpoint),
		applied:   make(chan struct{}, 1), closing: make(chan struct{}), done: make(chan struct{}),
	}
	d.table.Store(&table{own: trust.ExchangeKey(c.PrivateKey.PublicKey().Bytes())})
	d.retrier = newRetrier(d, d.table.Load().own, c.Control)
	d.running.Go(func() { d.retrier.run(d.closing) }) // both end in Close
	d.running.Go(d.run)
	return d, nil
}

func (d *kernel) Apply(ctx context.Context, changes engine.Changes) error {
	d.applying.Lock()
	defer d.applying.Unlock()
	if d.isClosed() {
		return ErrClosed
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	current := d.table.Load()
	next, err := current.with(changes) // This validates all changes before the first is made.
	if err != nil {
		return err
	}
	endpoints, err := parseEndpoints(d.bind, d.endpoint, changes)
	if err != nil {
		return err
	}
	d.trackEndpoints(changes, endpoints)
	p := &kernelBatch{dummy: d.dummy, secrets: d.secrets}
	p.add(current, changes, endpoints)
	if d.adopted {
		if err := d.removeLeftovers(p, next); err != nil {
			return err
		}
	}
	if err := d.configure(p); err != nil {
		return err
	}
	d.adopted = false
	select {
	case d.applied <- struct{}{}:
	default:
	}
	d.table.Store(next)
	for _, c := range changes {
		if c.Op == engine.RemovePeer {
			delete(d.before, c.Key)
			delete(d.suspects, c.Key)
		}
	}
	return nil
}

// trackEndpoints records the virtual endpoints of the peers.
func (d *kernel) trackEndpoints(changes engine.Changes, endpoints map[trust.GatewayID]conn.Endpoint) {
	d.endpointsMu.Lock()
	defer d.endpointsMu.Unlock()
	for _, c := range changes {
		switch c.Op {
		case engine.AddPeer:
			d.endpoints[c.Key] = endpoints[c.Peer]
		case engine.RemovePeer:
			delete(d.endpoints, c.Key)
		}
	}
}

// removeLeftovers removes the peers and prefixes of an earlier run that next does not have.
func (d *kernel) removeLeftovers(p *kernelBatch, next *table) error {
	have, err := d.client.Device(d.name)
	if err != nil {
		return err
	}
	for _, peer := range have.Peers {
		key := trust.ExchangeKey(peer.PublicKey)
		if _, wanted := next.peers[key]; !wanted {
			p.steps = append(p.steps, wgtypes.PeerConfig{PublicKey: peer.PublicKey, Remove: true})
			continue
		}
		for _, prefix := range prefixesOf(peer) {
			if _, owned := next.owner[prefix]; !owned {
				p.removePrefix(prefix)
			}
		}
	}
	return nil
}

// configure sends a batch to the kernel.
func (d *kernel) configure(p *kernelBatch) error {
	for _, peers := range p.requests() {
		if err := d.client.ConfigureDevice(d.name, wgtypes.Config{Peers: peers}); err != nil {
			return fmt.Errorf("configure interface %s: %w", d.name, err)
		}
	}
	return nil
}

// Peers reads the allowed IPs back from the kernel. It omits the peers of an earlier run.
func (d *kernel) Peers() []Peer {
	have := d.readPeers()
	known := d.table.Load()
	allowed := make(map[trust.ExchangeKey][]netip.Prefix, len(have))
	ids := make(map[trust.ExchangeKey]trust.GatewayID, len(have))
	for _, peer := range have {
		key := trust.ExchangeKey(peer.PublicKey)
		if id, ok := known.peers[key]; ok {
			ids[key] = id
			allowed[key] = prefixesOf(peer)
		}
	}
	return (&table{peers: ids}).listWith(allowed)
}

// Stats includes the peers of an earlier run until the first Apply.
func (d *kernel) Stats() map[trust.ExchangeKey]PeerStats {
	have := d.readPeers()
	out := make(map[trust.ExchangeKey]PeerStats, len(have))
	d.applying.Lock()
	defer d.applying.Unlock()
	for _, peer := range have {
		key := trust.ExchangeKey(peer.PublicKey)
		out[key] = statsOf(peer).plus(d.before[key])
	}
	return out
}

// readPeers returns the kernel's peers, none when the device is closed.
func (d *kernel) readPeers() []wgtypes.Peer {
	if d.isClosed() {
		return nil
	}
	have, err := d.client.Device(d.name)
	if err != nil {
		return nil
	}
	peers := have.Peers[:0]
	for _, p := range have.Peers {
		if p.PublicKey != d.dummy {
			peers = append(peers, p)
		}
	}
	return peers
}

func statsOf(p wgtypes.Peer) PeerStats {
	return PeerStats{Rx: uint64(p.ReceiveBytes), Tx: uint64(p.TransmitBytes), LastHandshake: p.LastHandshakeTime}
}

func prefixesOf(p wgtypes.Peer) []netip.Prefix {
	out := make([]netip.Prefix, 0, len(p.AllowedIPs))
	for _, n := range p.AllowedIPs {
		addr, _ := netip.AddrFromSlice(n.IP)
		bits, _ := n.Mask.Size()
		out = append(out, netip.PrefixFrom(addr.Unmap(), bits))
	}
	return out
}

func (d *kernel) Initiate(key trust.ExchangeKey) error {
	if err := d.checkPeer(key); err != nil {
		return err
	}
	const restart = false // A usable session stays.
	d.retrier.request(key, restart)
	return nil
}

// Restart only marks the session as suspect, because the restarted peer may still have the session: the sessions of the
// kernel's WireGuard survive a restart of the process. checkSuspects discards the session if it does not work.
func (d *kernel) Restart(key trust.ExchangeKey) error {
	if err := d.checkPeer(key); err != nil {
		return err
	}
	had := d.Stats()[key]
	d.applying.Lock()
	defer d.applying.Unlock()
	if _, already := d.suspects[key]; !already {
		d.suspects[key] = suspectSession{time.Now(), had}
	}
	return nil
}

// checkPeer returns ErrClosed or ErrNoPeer, unless the device is open and has the peer.
func (d *kernel) checkPeer(key trust.ExchangeKey) error {
	if d.isClosed() {
		return ErrClosed
	}
	if _, known := d.table.Load().peers[key]; !known {
		return ErrNoPeer
	}
	return nil
}

func (d *kernel) Netstack() *netstack.Stack { return nil }
func (d *kernel) Name() string              { return d.name }
func (d *kernel) MTU() int                  { return d.mtu }
func (d *kernel) Done() <-chan struct{}     { return d.done }

// ListenPort is that of the kernel's own socket.
func (d *kernel) ListenPort() uint16 { return d.port }

func (d *kernel) Err() error {
	if cause := d.cause.Load(); cause != nil {
		return *cause
	}
	return nil
}

func (d *kernel) isClosed() bool {
	select {
	case <-d.closing:
		return true
	default:
		return false
	}
}

// Close deletes the interface, unless KeepInterface was called.
func (d *kernel) Close() error {
	d.once.Do(func() {
		close(d.closing)
		d.running.Wait()
		d.applying.Lock()
		defer d.applying.Unlock()
		if own, ok := d.client.(ownedInterface); ok && d.keep.Load() {
			d.err = own.Client.Close() // This closes only wgctrl, and leaves the interface.
		} else {
			d.err = d.client.Close()
		}
		close(d.done)
	})
	<-d.done
	return d.err
}

// run polls the kernel's state until the device is closed.
func (d *kernel) run() {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		select {
		case <-d.closing:
			return
		case <-tick.C:
		case <-d.applied:
		}
		have, err := d.client.Device(d.name)
		if errors.Is(err, os.ErrNotExist) {
			cause := fmt.Errorf("interface %s went away: %w", d.name, err)
			d.cause.Store(&cause)
			go func() { _ = d.Close() }() // Close waits for this goroutine; later calls return its error
			return
		}
		if err != nil {
			d.log.Debug("wireguard interface cannot be read", "err", err)
			continue
		}
		d.syncEndpoints(have.Peers)
		d.reportSent(have.Peers)
		d.checkSuspects(have.Peers)
	}
}

func (d *kernel) KeepInterface() { d.keep.Store(true) }
