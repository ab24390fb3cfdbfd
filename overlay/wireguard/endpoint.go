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
//
// The WireGuard device moves the packets. One goroutine polls the device's counters to find out which peers are up. That
// goroutine starts a handshake with a peer in three cases:
//
//   - The peer is up but has become silent. Its response shows that it is alive.
//   - The peer is down and has a configured endpoint. A probe resolves that endpoint again, and sends the handshake there.
//   - The peer is locked out: its clock went back, so the device refuses the peer's own handshakes as replays.
type Endpoint struct {
	dev            *wgdev.Plain
	log            *slog.Logger
	port           uint16    // Config.Port
	publicKey      PublicKey // the public key of this end
	lookup         func(ctx context.Context, network, host string) ([]netip.Addr, error)
	refused        struct{ ipv4, ipv6 atomic.Uint64 } // packets with a source outside their peer's allowed IPs
	sendBufferFull atomic.Uint64                      // messages that were dropped because the send buffer was full
	sources        sources                            // the local address that the device uses for each peer
	changes        chan struct{}                      // capacity 1: a peer went up or down
	stop           context.CancelFunc                 // ends run and the probes
	wg             sync.WaitGroup                     // counts run and the probes

	deviceMu sync.Mutex // held by SetPeers and poll, so that poll sees the same peers in the device and in the field peers

	mu    sync.Mutex // guards peers and their fields
	peers []*peer
}

// peer is a configured peer and its observed state.
type peer struct {
	Peer
	added     time.Time // when the peer was added
	liveness  liveness  // whether the peer is up
	lockout   lockout   // whether the peer is locked out
	lastProbe time.Time // when the last probe of Peer.Endpoint began
	problem   string    // the error of the last probe, or ""
}

const (
	// pollInterval is how often the counters of the peers are polled.
	pollInterval = time.Second
	// resolvePause is the pause between two probes of the configured endpoint of a peer that is down. The name of the peer
	// may resolve to another address by then, or the peer may have roamed to an address that is dead.
	resolvePause = 15 * time.Second
	// resolveLimit is the timeout of one DNS lookup.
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
		log: c.Logger, port: c.Port, publicKey: c.PrivateKey.Public(), lookup: net.DefaultResolver.LookupNetIP,
		changes: make(chan struct{}, 1),
		sources: sources{used: make(map[netip.AddrPort]netip.Addr), resumed: make(map[string]*udp.Endpoint)},
	}
	if err := validate(c.Peers, e.publicKey); err != nil {
		return fail(err)
	}
	e.dev, err = wgdev.OpenPlain(wgdev.PlainConfig{
		Name: c.Interface, MTU: c.MTU, Port: c.Port, PrivateKey: private, Device: c.Device,
		Bind:  countingBind{port: udp.New(), full: &e.sendBufferFull, sources: &e.sources},
		Shape: c.Shape, Refused: e.countRefused, Logger: c.Logger,
	})
	if err != nil {
		return nil, err
	}
	if err := e.SetPeers(c.Peers); err != nil {
		return nil, errors.Join(err, e.dev.Close())
	}
	for _, p := range c.Peers {
		e.resume(p) // starts a handshake at Peer.LastEndpoint
	}
	ctx, stop := context.WithCancel(context.Background())
	e.stop = stop
	e.wg.Go(func() { e.run(ctx) }) // ends with ctx, or with the device
	return e, nil
}

// SetPeers replaces the peers. Unchanged peers are not disturbed, and a prefix that moves between
// peers always has an owner. It fails, changing nothing, if the list is invalid or the Endpoint is
// closed.
//
// SetPeers ends the lockout of a peer (see PeerStatus.LockedOut): the device forgets the peer's last handshake
// timestamp, as after Open.
func (e *Endpoint) SetPeers(list []Peer) error {
	if err := validate(list, e.publicKey); err != nil {
		return err
	}
	e.deviceMu.Lock()
	defer e.deviceMu.Unlock()
	e.mu.Lock()
	before := e.peers
	e.mu.Unlock()
	// The device forgets a handshake timestamp only with its peer. So each locked-out peer is removed first. It is not
	// among the kept peers, and configChanges therefore adds it again.
	var reset strings.Builder
	var kept []*peer
	for _, p := range before {
		if p.lockout.active() {
			fmt.Fprintf(&reset, "public_key=%x\nremove=true\n", p.PublicKey[:])
		} else {
			kept = append(kept, p)
		}
	}
	now := time.Now()
	// A peer that stays keeps its observed state, except for an active lockout.
	next := make([]*peer, len(list))
	for i, p := range list {
		p.Allowed = slices.Clone(p.Allowed)
		next[i] = &peer{Peer: p, added: now}
		if old := find(before, p.PublicKey); old != nil {
			next[i].added = old.added
			e.mu.Lock()
			next[i].liveness = old.liveness
			e.mu.Unlock()
			if old.lockout.active() {
				next[i].liveness.rx = 0 // the device's counter also restarts at zero
			} else {
				next[i].lockout = old.lockout
			}
		}
	}
	if lines := reset.String() + configChanges(kept, next); lines != "" {
		if err := e.dev.Set(lines); err != nil {
			return err
		}
	}
	e.mu.Lock()
	e.peers = next
	e.mu.Unlock()
	return nil
}

// find returns the peer that has the key, or nil.
func find(peers []*peer, key PublicKey) *peer {
	i := slices.IndexFunc(peers, func(p *peer) bool { return p.PublicKey == key })
	if i < 0 {
		return nil
	}
	return peers[i]
}

// configChanges returns the lines of WireGuard's configuration protocol that turn the peers before into the peers next.
// All additions precede the removals. The device takes a prefix from its previous owner when another peer gets that
// prefix, so a prefix that moves always has an owner.
func configChanges(before, next []*peer) string {
	var additions, removals strings.Builder
	for _, p := range next {
		old := find(before, p.PublicKey)
		isNew := old == nil
		if isNew {
			old = &peer{} // so that every setting of p counts as changed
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
		if b.Len() > 0 || isNew {
			fmt.Fprintf(&additions, "public_key=%x\n%s", p.PublicKey[:], b.String())
		}
	}
	for _, old := range before {
		p := find(next, old.PublicKey)
		if p == nil {
			fmt.Fprintf(&removals, "public_key=%x\nremove=true\n", old.PublicKey[:])
			continue
		}
		var b strings.Builder
		for _, a := range old.Allowed {
			// A prefix that moves to another peer needs no removal, because the addition has already moved it.
			if !slices.Contains(p.Allowed, a) && !hasOwner(next, a) {
				fmt.Fprintf(&b, "allowed_ip=-%v\n", a)
			}
		}
		if b.Len() > 0 {
			fmt.Fprintf(&removals, "public_key=%x\nupdate_only=true\n%s", old.PublicKey[:], b.String())
		}
	}
	return additions.String() + removals.String()
}

// hasOwner reports whether a prefix is among the allowed IPs of one of the peers.
func hasOwner(peers []*peer, prefix netip.Prefix) bool {
	return slices.ContainsFunc(peers, func(p *peer) bool { return slices.Contains(p.Allowed, prefix) })
}

// run tracks the liveness of the peers until ctx or the device ends.
func (e *Endpoint) run(ctx context.Context) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		e.poll(ctx, time.Now())
		select {
		case <-ctx.Done():
			return
		case <-e.dev.Done():
			return
		case <-tick.C:
		}
	}
}

// poll reads the device's counters, and updates the liveness and the lockout of each peer. It starts a handshake with
// the peers that are silent or locked out, probes the configured endpoints of the peers that are down, and signals
// Changes if a peer went up or down.
func (e *Endpoint) poll(ctx context.Context, now time.Time) {
	e.deviceMu.Lock()
	defer e.deviceMu.Unlock()
	seen := e.dev.Peers()
	endpoints := make(map[string]bool, len(seen))
	for _, s := range seen {
		endpoints[s.Endpoint] = true
	}
	e.sources.keep(endpoints) // forgets the source addresses for endpoints that the peers have left
	var toHandshake, toProbe []*peer
	changed := false
	e.mu.Lock()
	for _, p := range e.peers {
		s, ok := seen[trust.ExchangeKey(p.PublicKey)]
		if !ok {
			continue // the device has ended
		}
		upChanged, silent := p.liveness.update(s.Rx, now)
		changed = changed || upChanged
		wasLockedOut := p.lockout.active()
		refusedAgain := p.lockout.update(s.StaleHandshake, p.liveness.heard, now)
		if refusedAgain && !wasLockedOut {
			e.log.Warn("peer is locked out", "peer", p.Name, "err", p.lockout.problem())
		}
		// A handshake response has no timestamp. So a handshake from this end succeeds even with a locked-out peer, if that
		// peer is still at its last endpoint.
		if silent || refusedAgain {
			toHandshake = append(toHandshake, p)
		}
		if p.Endpoint != "" && !p.liveness.up && now.Sub(p.lastProbe) >= resolvePause {
			p.lastProbe = now
			toProbe = append(toProbe, p)
		}
	}
	e.mu.Unlock()
	for _, p := range toHandshake {
		if err := e.dev.Initiate(trust.ExchangeKey(p.PublicKey)); err != nil {
			e.log.Debug("no handshake sent to silent peer", "peer", p.Name, "err", err)
		}
	}
	for _, p := range toProbe {
		e.wg.Go(func() { e.probe(ctx, p) }) // ends within resolveLimit
	}
	if changed {
		select {
		case e.changes <- struct{}{}:
		default:
		}
	}
}

// probe resolves the configured endpoint of a peer, and starts a handshake there. It keeps an error for Status.
func (e *Endpoint) probe(ctx context.Context, p *peer) {
	addr, err := e.resolve(ctx, p.Endpoint)
	if ctx.Err() != nil {
		return // the Endpoint is closing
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

// resolve returns the address of HOST:PORT. Of several addresses it takes the first, in the order of the resolver
// (RFC 6724).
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
	s := Status{
		Port: e.port, PublicKey: e.publicKey, Refused: e.refused.ipv4.Load() + ipv6, RefusedIPv6: ipv6,
		SendBufferFull: e.sendBufferFull.Load(), Peers: make([]PeerStatus, len(e.peers)),
	}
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
			out.Since = p.added // the peer has never been up
		}
		if addr, err := netip.ParseAddrPort(d.Endpoint); err == nil {
			out.Endpoint, out.Source = addr, e.sources.of(addr)
		}
		s.Peers[i] = out
	}
	return s
}

// countRefused counts a packet whose source is outside the allowed IPs of its peer.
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
	e.wg.Wait()
	return err
}
