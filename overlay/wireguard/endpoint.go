package wireguard

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Endpoint is the local end of the tunnels to some peers. Create one with Open. All methods are safe
// for concurrent use.
type Endpoint struct {
	dev     *wgdev.Plain
	log     *slog.Logger
	port    uint16
	own     PublicKey
	lookup  func(ctx context.Context, network, host string) ([]netip.Addr, error)
	refused struct{ ipv4, ipv6 atomic.Uint64 }
	full    atomic.Uint64
	sources sources
	changes chan struct{} // capacity 1
	stop    context.CancelFunc
	ended   sync.WaitGroup

	setting sync.Mutex // held by SetPeers and look, so that the device has the peers of the list

	mu    sync.Mutex // guards peers and what is in them
	peers []*peer
}

// peer is a configured peer and what was seen of it.
type peer struct {
	Peer
	opened   time.Time
	liveness liveness
	lockout  lockout
	resolved time.Time // when Endpoint was last looked up
	problem  string    // that this had
}

const (
	// lookInterval is how often the counters of the peers are polled.
	lookInterval = time.Second
	// resolvePause is the pause between two attempts at the configured endpoint of a
	// silent peer: it may have another address by now, or may have roamed to one that
	// is dead.
	resolvePause = 15 * time.Second
	// resolveLimit bounds one lookup.
	resolveLimit = 10 * time.Second
)

// Open creates the interface, which is down and has no addresses, and listens. It returns
// configuration errors or those of the kernel: errors.Is finds os.ErrNotExist (no tun driver),
// os.ErrPermission, os.ErrExist (a name that is in use) and EADDRINUSE. On platforms other than Linux
// it returns errors.ErrUnsupported unless Config.Device is set.
func Open(c Config) (*Endpoint, error) {
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	fail := func(err error) (*Endpoint, error) {
		if c.Device != nil {
			err = errors.Join(err, c.Device.Close())
		}
		return nil, err
	}
	if c.PrivateKey.IsZero() {
		return fail(errors.New("private key: want one"))
	}
	private, err := c.PrivateKey.private()
	if err != nil {
		return fail(fmt.Errorf("private key: %w", err))
	}
	e := &Endpoint{
		log: c.Logger, port: c.Port, own: c.PrivateKey.Public(), lookup: net.DefaultResolver.LookupNetIP,
		changes: make(chan struct{}, 1),
		sources: sources{used: make(map[netip.AddrPort]netip.Addr), resumed: make(map[string]*udp.Endpoint)},
	}
	if err := validate(c.Peers, e.own); err != nil {
		return fail(err)
	}
	e.dev, err = wgdev.OpenPlain(wgdev.PlainConfig{
		Name: c.Interface, MTU: c.MTU, Port: c.Port, Bind: countingBind{udp.New(), &e.full, &e.sources}, PrivateKey: private, Device: c.Device,
		Shape: c.Shape, Refused: e.countRefused, Logger: c.Logger,
	})
	if err != nil {
		return nil, err
	}
	if err := e.SetPeers(c.Peers); err != nil {
		return nil, errors.Join(err, e.dev.Close())
	}
	for _, p := range c.Peers {
		e.resume(p)
	}
	ctx, stop := context.WithCancel(context.Background())
	e.stop = stop
	e.ended.Go(func() { e.run(ctx) }) // ends with ctx, or with the device
	return e, nil
}

// SetPeers replaces the peers. Unchanged peers are not disturbed, and a prefix that moves between
// peers always has an owner. It fails, changing nothing, if the list is invalid or the Endpoint is
// closed.
//
// A peer that is locked out (see PeerStatus) starts without its last timestamp, as after Open.
func (e *Endpoint) SetPeers(list []Peer) error {
	if err := validate(list, e.own); err != nil {
		return err
	}
	e.setting.Lock()
	defer e.setting.Unlock()
	e.mu.Lock()
	before := e.peers
	e.mu.Unlock()
	var reset strings.Builder
	kept := slices.DeleteFunc(slices.Clone(before), func(p *peer) bool {
		if p.lockout.active() {
			fmt.Fprintf(&reset, "public_key=%x\nremove=true\n", p.PublicKey[:])
		}
		return p.lockout.active()
	})
	now := time.Now()
	next := make([]*peer, len(list))
	for i, p := range list {
		p.Allowed = slices.Clone(p.Allowed)
		next[i] = &peer{Peer: p, opened: now}
		if old := find(before, p.PublicKey); old != nil {
			next[i].opened = old.opened
			e.mu.Lock()
			next[i].liveness = old.liveness
			e.mu.Unlock()
			if old.lockout.active() {
				next[i].liveness.rx = 0 // as the device's counter
			} else {
				next[i].lockout = old.lockout
			}
		}
	}
	if lines := reset.String() + difference(kept, next); lines != "" {
		if err := e.dev.Set(lines); err != nil {
			return err
		}
	}
	e.mu.Lock()
	e.peers = next
	e.mu.Unlock()
	return nil
}

func find(peers []*peer, key PublicKey) *peer {
	i := slices.IndexFunc(peers, func(p *peer) bool { return p.PublicKey == key })
	if i < 0 {
		return nil
	}
	return peers[i]
}

// difference is what makes the device have the peers of next, in WireGuard's configuration protocol. A
// prefix that is given to a peer is taken from its previous owner, so prefixes are given before any is
// taken away.
func difference(before, next []*peer) string {
	var give, take strings.Builder
	for _, p := range next {
		old := find(before, p.PublicKey)
		if old == nil {
			old = &peer{}
		}
		var b strings.Builder
		if old.PresharedKey != p.PresharedKey {
			fmt.Fprintf(&b, "preshared_key=%x\n", p.PresharedKey.b)
		}
		if old.Keepalive != p.Keepalive {
			fmt.Fprintf(&b, "persistent_keepalive_interval=%d\n", int(p.Keepalive/time.Second))
		}
		for _, a := range p.Allowed {
			if !slices.Contains(old.Allowed, a) {
				fmt.Fprintf(&b, "allowed_ip=%v\n", a)
			}
		}
		if b.Len() > 0 || old.PublicKey.IsZero() {
			fmt.Fprintf(&give, "public_key=%x\n%s", p.PublicKey[:], b.String())
		}
	}
	for _, old := range before {
		p := find(next, old.PublicKey)
		if p == nil {
			fmt.Fprintf(&take, "public_key=%x\nremove=true\n", old.PublicKey[:])
			continue
		}
		var b strings.Builder
		for _, a := range old.Allowed {
			if !slices.Contains(p.Allowed, a) && !slices.ContainsFunc(next, func(o *peer) bool { return slices.Contains(o.Allowed, a) }) {
				fmt.Fprintf(&b, "allowed_ip=-%v\n", a)
			}
		}
		if b.Len() > 0 {
			fmt.Fprintf(&take, "public_key=%x\nupdate_only=true\n%s", old.PublicKey[:], b.String())
		}
	}
	return give.String() + take.String()
}

// run tracks the liveness of the peers until ctx or the device ends.
func (e *Endpoint) run(ctx context.Context) {
	tick := time.NewTicker(lookInterval)
	defer tick.Stop()
	for {
		e.look(ctx, time.Now())
		select {
		case <-ctx.Done():
			return
		case <-e.dev.Done():
			return
		case <-tick.C:
		}
	}
}

func (e *Endpoint) look(ctx context.Context, now time.Time) {
	e.setting.Lock()
	defer e.setting.Unlock()
	seen := e.dev.Peers()
	endpoints := make(map[string]bool, len(seen))
	for _, s := range seen {
		endpoints[s.Endpoint] = true
	}
	e.sources.keep(endpoints)
	var ask, call []*peer
	changed := false
	e.mu.Lock()
	for _, p := range e.peers {
		s, ok := seen[trust.ExchangeKey(p.PublicKey)]
		if !ok {
			continue // the device has ended
		}
		news, silent := p.liveness.look(s.Rx, now)
		changed = changed || news
		known := p.lockout.active()
		attempt := p.lockout.look(s.StaleHandshake, p.liveness.heard, now)
		if attempt && !known {
			e.log.Warn("peer is locked out", "peer", p.Name, "err", p.lockout.problem())
		}
		// A response has no timestamp, so our handshake succeeds if the peer is still at its last endpoint.
		if silent || attempt {
			ask = append(ask, p)
		}
		if p.Endpoint != "" && !p.liveness.up && now.Sub(p.resolved) >= resolvePause {
			p.resolved = now
			call = append(call, p)
		}
	}
	e.mu.Unlock()
	for _, p := range ask {
		if err := e.dev.Initiate(trust.ExchangeKey(p.PublicKey)); err != nil {
			e.log.Debug("no handshake sent to silent peer", "peer", p.Name, "err", err)
		}
	}
	for _, p := range call {
		e.ended.Go(func() { e.probe(ctx, p) }) // ends within resolveLimit
	}
	if changed {
		select {
		case e.changes <- struct{}{}:
		default:
		}
	}
}

// probe asks a peer at its configured endpoint.
func (e *Endpoint) probe(ctx context.Context, p *peer) {
	addr, err := e.resolve(ctx, p.Endpoint)
	if ctx.Err() != nil {
		return
	}
	if err == nil {
		err = e.initiate(p.PublicKey, addr)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	p.problem = ""
	if err != nil && !errors.Is(err, net.ErrClosed) {
		p.problem = err.Error()
	}
}

// initiate sets the endpoint of a peer and starts a handshake.
func (e *Endpoint) initiate(key PublicKey, to netip.AddrPort) error {
	if err := e.dev.Set(fmt.Sprintf("public_key=%x\nupdate_only=true\nendpoint=%v\n", key[:], to)); err != nil {
		return err
	}
	return e.dev.Initiate(trust.ExchangeKey(key))
}

// resolve looks an endpoint up. Addresses of the family that a name has first come
// first, as the resolver orders them (RFC 6724).
func (e *Endpoint) resolve(ctx context.Context, endpoint string) (netip.AddrPort, error) {
	host, port, err := splitEndpoint(endpoint)
	if err != nil {
		return netip.AddrPort{}, err
	}
	if addr, err := netip.ParseAddr(host); err == nil {
		return netip.AddrPortFrom(addr.Unmap(), port), nil
	}
	ctx, cancel := context.WithTimeout(ctx, resolveLimit)
	defer cancel()
	addrs, err := e.lookup(ctx, "ip", host)
	if err != nil {
		return netip.AddrPort{}, err
	}
	if len(addrs) == 0 {
		return netip.AddrPort{}, fmt.Errorf("%s has no address", host)
	}
	return netip.AddrPortFrom(addrs[0].Unmap(), port), nil
}

// Changes receives a value after a peer went up or down.
func (e *Endpoint) Changes() <-chan struct{} { return e.changes }

// Status is a snapshot.
func (e *Endpoint) Status() Status {
	seen := e.dev.Peers()
	e.mu.Lock()
	defer e.mu.Unlock()
	ipv6 := e.refused.ipv6.Load()
	s := Status{Port: e.port, PublicKey: e.own, Refused: e.refused.ipv4.Load() + ipv6, RefusedIPv6: ipv6, SendBufferFull: e.full.Load(), Peers: make([]PeerStatus, len(e.peers))}
	for i, p := range e.peers {
		d := seen[trust.ExchangeKey(p.PublicKey)]
		out := PeerStatus{
			Name: p.Name, PublicKey: p.PublicKey, Up: p.liveness.up, Known: !p.liveness.heard.IsZero(),
			Since: p.liveness.since, Heard: p.liveness.heard, Handshake: d.LastHandshake,
			Rx: d.Rx, Tx: d.Tx, Problem: p.problem,
		}
		if p.lockout.active() {
			out.LockedOut, out.Problem = true, p.lockout.problem()
		}
		if out.Since.IsZero() {
			out.Since = p.opened
		}
		if addr, err := netip.ParseAddrPort(d.Endpoint); err == nil {
			out.Endpoint, out.Source = addr, e.sources.of(addr)
		}
		s.Peers[i] = out
	}
	return s
}

func (e *Endpoint) countRefused(ipv6 bool) {
	if ipv6 {
		e.refused.ipv6.Add(1)
	} else {
		e.refused.ipv4.Add(1)
	}
}

// Wait returns when the Endpoint has ended: nil after Close, else the cause.
func (e *Endpoint) Wait() error {
	<-e.dev.Done()
	return e.dev.Err()
}

// Close deletes the interface and waits for all goroutines. It is idempotent.
func (e *Endpoint) Close() error {
	e.stop()
	err := e.dev.Close()
	e.ended.Wait()
	return err
}
