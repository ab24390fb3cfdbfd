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

	"github.com/planetmesh/planetmesh/overlay/internal/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/netstack"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// kernel is a Device that the kernel's WireGuard drives. It has a socket of its own; how
// packets come there that others send to the port of the gateway is the business of
// whoever opens it.
//
// The interface stays when the process is killed, and goes on carrying packets. The next
// run takes it over, with its sessions; the first Apply then takes away what was not
// asked for again.
type kernel struct {
	name     string
	mtu      int
	port     uint16
	log      *slog.Logger
	client   kernelClient
	bind     conn.Bind
	endpoint func(trust.GatewayID) string
	nobody   wgtypes.Key
	sessions *sessions
	table    atomic.Pointer[table]

	applying sync.Mutex // guards all up to the empty line; one change at a time
	inherits bool       // there may be peers that nobody asked for in this run
	before   map[trust.ExchangeKey]PeerStats
	doubts   map[trust.ExchangeKey]doubt
	secrets  secrets

	endsMu sync.Mutex // guards ends
	ends   map[trust.ExchangeKey]conn.Endpoint

	applied chan struct{}         // capacity 1: endpoints may have changed
	sent    map[wgtypes.Key]int64 // bytes at the last look; of run alone

	running sync.WaitGroup // sessions.run and run
	closing chan struct{}
	once    sync.Once
	done    chan struct{}
	cause   atomic.Pointer[error] // why the device ended by itself
	err     error                 // of Close; valid once done is closed
}

// doubt is a session that the peer may have lost: it was started anew.
type doubt struct {
	since time.Time
	had   PeerStats
}

const (
	// follows is how often endpoints are compared with the proven paths. The kernel
	// moves an endpoint to wherever an authentic packet comes from.
	follows = time.Second
	// doubtTime is how long a session in doubt has to show that it is alive.
	doubtTime = 2 * time.Second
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
	own, nobody := wgtypes.Key(c.PrivateKey.Bytes()), wgtypes.Key{}
	if nobody, err = wgtypes.GenerateKey(); err != nil {
		return nil, err
	}
	have, err := client.Device(c.Name)
	if err == nil && have.PrivateKey != own { // sessions end with another key
		err = client.ConfigureDevice(c.Name, wgtypes.Config{PrivateKey: &own})
	}
	if err != nil {
		return nil, err
	}
	d := &kernel{
		name: c.Name, mtu: mtu, port: uint16(have.ListenPort), log: c.Logger, client: client,
		bind: c.Bind, endpoint: c.EndpointText, nobody: nobody.PublicKey(), inherits: found, secrets: make(secrets),
		before: make(map[trust.ExchangeKey]PeerStats), doubts: make(map[trust.ExchangeKey]doubt),
		ends:    make(map[trust.ExchangeKey]conn.Endpoint),
		applied: make(chan struct{}, 1), closing: make(chan struct{}), done: make(chan struct{}),
	}
	d.table.Store(&table{own: trust.ExchangeKey(c.PrivateKey.PublicKey().Bytes())})
	d.sessions = newSessions(d, d.table.Load().own)
	d.running.Go(func() { d.sessions.run(d.closing) }) // both end in Close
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
	now := d.table.Load()
	next, err := now.with(changes)
	if err != nil {
		return err
	}
	endpoints, err := parseEndpoints(d.bind, d.endpoint, changes)
	if err != nil {
		return err
	}
	d.follow(changes, endpoints)
	p := &program{nobody: d.nobody, secrets: d.secrets}
	p.add(now, changes, endpoints)
	if d.inherits {
		if err := d.disinherit(p, next); err != nil {
			return err
		}
	}
	if err := d.carryOut(p); err != nil {
		return err
	}
	d.inherits = false
	select {
	case d.applied <- struct{}{}:
	default:
	}
	d.table.Store(next)
	for _, c := range changes {
		if c.Op == engine.RemovePeer {
			delete(d.before, c.Key)
			delete(d.doubts, c.Key)
		}
	}
	return nil
}

// follow keeps the virtual endpoints of the peers.
func (d *kernel) follow(changes engine.Changes, endpoints map[trust.GatewayID]conn.Endpoint) {
	d.endsMu.Lock()
	defer d.endsMu.Unlock()
	for _, c := range changes {
		switch c.Op {
		case engine.AddPeer:
			d.ends[c.Key] = endpoints[c.Peer]
		case engine.RemovePeer:
			delete(d.ends, c.Key)
		}
	}
}

// disinherit takes away what an earlier run left and nobody wants any more.
func (d *kernel) disinherit(p *program, next *table) error {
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
				p.take(prefix)
			}
		}
	}
	return nil
}

// carryOut makes the kernel do it.
func (d *kernel) carryOut(p *program) error {
	for _, peers := range p.requests() {
		if err := d.client.ConfigureDevice(d.name, wgtypes.Config{Peers: peers}); err != nil {
			return fmt.Errorf("configure interface %s: %w", d.name, err)
		}
	}
	return nil
}

func (d *kernel) Peers() []Peer {
	have := d.look()
	known := d.table.Load()
	allowed := make(map[trust.ExchangeKey][]netip.Prefix, len(have))
	ids := make(map[trust.ExchangeKey]trust.GatewayID, len(have))
	for _, peer := range have {
		key := trust.ExchangeKey(peer.PublicKey)
		if id, ok := known.peers[key]; ok {
			ids[key], allowed[key] = id, prefixesOf(peer)
		}
	}
	return (&table{peers: ids}).listWith(allowed)
}

// Stats has the peers that an earlier run left, too, until the first Apply.
func (d *kernel) Stats() map[trust.ExchangeKey]PeerStats {
	have := d.look()
	out := make(map[trust.ExchangeKey]PeerStats, len(have))
	d.applying.Lock()
	defer d.applying.Unlock()
	for _, peer := range have {
		key := trust.ExchangeKey(peer.PublicKey)
		out[key] = statsOf(peer).with(d.before[key])
	}
	return out
}

// look asks the kernel for the peers; there are none when the device is closed.
func (d *kernel) look() []wgtypes.Peer {
	if d.isClosed() {
		return nil
	}
	have, err := d.client.Device(d.name)
	if err != nil {
		return nil
	}
	peers := have.Peers[:0]
	for _, p := range have.Peers {
		if p.PublicKey != d.nobody {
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
	if err := d.has(key); err != nil {
		return err
	}
	d.sessions.want(key, false)
	return nil
}

// Restart leaves the session alone while it shows that it is alive: the peer may have
// the kernel's WireGuard as well, which does not lose its sessions.
func (d *kernel) Restart(key trust.ExchangeKey) error {
	if err := d.has(key); err != nil {
		return err
	}
	had := d.Stats()[key]
	d.applying.Lock()
	defer d.applying.Unlock()
	if _, already := d.doubts[key]; !already {
		d.doubts[key] = doubt{time.Now(), had}
	}
	return nil
}

func (d *kernel) has(key trust.ExchangeKey) error {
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

// Close takes the interface away.
func (d *kernel) Close() error {
	d.once.Do(func() {
		close(d.closing)
		d.running.Wait()
		d.applying.Lock()
		defer d.applying.Unlock()
		d.err = d.client.Close()
		close(d.done)
	})
	<-d.done
	return d.err
}

// run looks after what the kernel does by itself, until closing.
func (d *kernel) run() {
	tick := time.NewTicker(follows)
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
			go func() { _ = d.Close() }() // it waits for us; whoever calls Close gets its error
			return
		}
		if err != nil {
			d.log.Debug("wireguard interface cannot be read", "err", err)
			continue
		}
		d.lead(have.Peers)
		d.tell(have.Peers)
		d.decide(have.Peers)
	}
}
