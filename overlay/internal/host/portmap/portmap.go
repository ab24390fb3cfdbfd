// Package portmap keeps a port mapping for one UDP port on the NAT router of this host, by PCP (RFC
// 6887), NAT-PMP (RFC 6886) or UPnP (Internet Gateway Device), whichever the router supports.
//
// It talks only to the default gateway. Packets from other hosts are counted and grant nothing, and no
// address that the gateway names is followed: otherwise an attacker on the LAN could make this host
// send requests to any target.
package portmap

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// Method is how a gateway is asked.
type Method string

// The methods, in the order in which they are tried.
const (
	PCP    Method = "pcp"
	NATPMP Method = "nat-pmp"
	UPnP   Method = "upnp"
)

const (
	// lifetime is the lease that is requested. RFC 6886, section 3.3, recommends two hours; a shorter one ends sooner
	// after a crash.
	lifetime = 10 * time.Minute
	// refreshInterval is the longest pause between renewals, which restore a mapping that the router has lost and
	// reveal a new external address. The epoch of PCP and NAT-PMP is no substitute: that of miniupnpd 2.3.1 goes on over
	// both, with system_uptime=yes as Debian has it.
	refreshInterval = 10 * time.Second
	// minRefreshInterval holds however short the lease is (RFC 6887, section 11.2.1).
	minRefreshInterval = 4 * time.Second
	// lookInterval is how often the default route is looked at. That is cheap.
	lookInterval = 5 * time.Second
	// firstPause and lastPause bound the backoff between searches that find nothing. It grows slowly, because a router
	// that starts with this host, after a power cut, may need minutes.
	firstPause = 5 * time.Second
	lastPause  = 10 * time.Minute
	// returnTimeout bounds giving the mapping back.
	returnTimeout = 2 * time.Second
)

// Route is the default route of this host. The zero value is none.
type Route struct {
	Gateway netip.Addr // the next hop, if there is one
	Local   netip.Addr // the address from which packets go there
}

// Network opens sockets. Addresses are literal.
type Network interface {
	ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error)
	Dial(ctx context.Context, network, address string) (net.Conn, error)
}

// Config says what to map.
type Config struct {
	Port    uint16                   // the UDP port of this host
	Nonce   [12]byte                 // authorises changes of a PCP mapping: the same in each run, and secret before
	Route   func() Route             // the default route over IPv4 as it is now
	Network Network                  // nil means that of this host
	Changed func()                   // called when the external address changes or is lost; may be nil
	Count   func(reason string)      // called for each dropped packet; may be nil
	Logger  *slog.Logger             // nil means nothing is logged
	methods func(*asker) []forwarder // for tests; nil means all
}

// State is how things stand.
type State struct {
	Gateway  netip.Addr
	Method   Method         // that the gateway answered; empty without a mapping
	External netip.AddrPort // at which others reach the port
	Until    time.Time      // when the mapping ends unless it is renewed; zero: it does not end by itself
	Why      string         // why there is none, or why its last renewal failed
}

// forwarder is one method.
type forwarder interface {
	method() Method
	// acquire makes the mapping, or renews it, if possible with the suggested external address and port.
	acquire(ctx context.Context, at Route, suggested netip.AddrPort) (lease, error)
	// release gives the mapping back.
	release(ctx context.Context, at Route) error
}

// lease is what a gateway granted.
type lease struct {
	external netip.AddrPort
	lifetime time.Duration // 0: for ever
}

// errSilent means that the gateway does not answer a method.
var errSilent = errors.New("no answer")

// Mapper keeps the port mapped while it runs.
type Mapper struct {
	cfg     Config
	methods []forwarder
	settled chan struct{} // closed when the first search is over

	// Only Run uses these.
	at       Route
	last     forwarder      // that answered last, nil: none
	held     bool           // last has granted a mapping, and it may still be there
	ends     time.Time      // when that is over
	known    Route          // on which a usable mapping was last granted; it outlasts a link that goes down
	external netip.AddrPort // of that mapping
	due      time.Time      // when the gateway is asked again
	pause    time.Duration

	mu    sync.Mutex // guards state
	state State
}

// New returns a mapper that does nothing yet.
func New(cfg Config) *Mapper {
	if cfg.Network == nil {
		cfg.Network = host{}
	}
	if cfg.Changed == nil {
		cfg.Changed = func() {}
	}
	if cfg.Count == nil {
		cfg.Count = func(string) {}
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.methods == nil {
		cfg.methods = func(a *asker) []forwarder {
			return []forwarder{
				&pcp{asker: a, port: cfg.Port, nonce: cfg.Nonce}, &natpmp{asker: a, port: cfg.Port}, &upnp{asker: a, port: cfg.Port},
			}
		}
	}
	a := &asker{network: cfg.Network, count: cfg.Count}
	return &Mapper{cfg: cfg, methods: cfg.methods(a), settled: make(chan struct{})}
}

// State returns how things stand.
func (m *Mapper) State() State {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.state
}

// Settled is closed when every protocol was tried for the first time, or none needs to be.
func (m *Mapper) Settled() <-chan struct{} { return m.settled }

// Run keeps the port mapped until ctx ends, then gives the mapping back.
func (m *Mapper) Run(ctx context.Context) error {
	defer m.giveBack(context.WithoutCancel(ctx))
	for first := true; ; first = false {
		m.step(ctx)
		if first {
			close(m.settled)
		}
		wait := loop.Aligned(lookInterval)
		if left := time.Until(m.due); left > 0 {
			wait = min(wait, left)
		}
		if !loop.Sleep(ctx, wait) {
			return nil
		}
	}
}

// step does what is due.
func (m *Mapper) step(ctx context.Context) {
	if at := m.cfg.Route(); at != m.at {
		m.giveBack(ctx) // only works if the old gateway is still reachable
		m.at, m.last, m.due, m.pause = at, nil, time.Time{}, firstPause
	}
	switch {
	case !inner(m.at.Local):
		m.tell(State{Gateway: m.at.Gateway, Why: "not needed: this host has a public address"})
	case !m.at.Gateway.IsValid():
		m.tell(State{Why: "this host has no default gateway for IPv4"})
	case time.Now().Before(m.due):
	default:
		m.search(ctx)
	}
}

// search tries each protocol until one works, starting with the last that did. If none does, a mapping
// counts until it expires.
func (m *Mapper) search(ctx context.Context) {
	suggested := netip.AddrPortFrom(netip.IPv4Unspecified(), m.cfg.Port)
	if m.at == m.known {
		suggested = m.external
	}
	var refusal error
	for _, f := range m.order() {
		got, err := f.acquire(ctx, m.at, suggested)
		if ctx.Err() != nil {
			if err == nil {
				m.last, m.held = f, true // to be released
			}
			return
		}
		m.cfg.Logger.Debug("gateway asked for a port mapping", "endpoint", m.at.Gateway, "step", f.method(), "err", err)
		if err == nil {
			m.last, m.held = f, true
			m.granted(ctx, got)
			return
		}
		if refusal == nil && !errors.Is(err, errSilent) {
			refusal = fmt.Errorf("%s: %w", f.method(), err)
		}
	}
	s := State{Gateway: m.at.Gateway}
	if m.held = m.held && time.Now().Before(m.ends); m.held {
		s = m.State()
	}
	switch {
	case refusal != nil:
		s.Why = fmt.Sprintf("router %v forwards no port: %v", m.at.Gateway, refusal)
	case m.at == m.known:
		s.Why = fmt.Sprintf("router %v no longer answers", m.at.Gateway)
	default:
		s.Why = fmt.Sprintf("router %v does not speak PCP, NAT-PMP or UPnP", m.at.Gateway)
	}
	m.retry(s)
}

// retry schedules the next search. There is no backoff for a router that has mapped the port before: it is probably
// restarting, or its uplink is down.
func (m *Mapper) retry(s State) {
	m.due = time.Now().Add(m.pause)
	if m.at != m.known {
		m.pause = min(m.pause+m.pause/4, lastPause)
	}
	m.tell(s)
}

// order returns the methods, first the one that answered last.
func (m *Mapper) order() []forwarder {
	if m.last == nil {
		return m.methods
	}
	out := []forwarder{m.last}
	for _, f := range m.methods {
		if f != m.last {
			out = append(out, f)
		}
	}
	return out
}

// granted takes in what the gateway granted.
func (m *Mapper) granted(ctx context.Context, got lease) {
	now := time.Now()
	if inner(got.external.Addr()) {
		m.giveBack(ctx)
		m.retry(State{Gateway: m.at.Gateway, Why: fmt.Sprintf("router %v is behind another NAT: its external address is %v", m.at.Gateway, got.external.Addr())})
		return
	}
	s := State{Gateway: m.at.Gateway, Method: m.last.method(), External: got.external}
	if got.lifetime > 0 {
		s.Until = now.Add(got.lifetime)
	} else {
		got.lifetime = lifetime
	}
	m.known, m.external, m.pause, m.ends = m.at, got.external, firstPause, now.Add(got.lifetime)
	m.due = now.Add(max(min(got.lifetime/2, refreshInterval), minRefreshInterval))
	m.tell(s)
}

// tell keeps the state, and says so if others are concerned.
func (m *Mapper) tell(s State) {
	m.mu.Lock()
	before := m.state
	m.state = s
	m.mu.Unlock()
	if s.External == before.External {
		return
	}
	if s.External.IsValid() {
		m.cfg.Logger.Info("router forwards the port", "endpoint", s.External, "step", s.Method)
	} else {
		m.cfg.Logger.Info("router no longer forwards the port", "endpoint", before.External)
	}
	m.cfg.Changed()
}

// giveBack gives back a mapping, if there is one.
func (m *Mapper) giveBack(ctx context.Context) {
	if !m.held {
		return
	}
	m.held = false
	ctx, cancel := context.WithTimeout(ctx, returnTimeout)
	defer cancel()
	if err := m.last.release(ctx, m.at); err != nil {
		m.cfg.Logger.Debug("port mapping not released, it will expire", "endpoint", m.at.Gateway, "err", err)
	}
}

// shared are prefixes besides those of netip.Addr.IsPrivate that no router of the internet leads to: of customers whose
// provider has no public address for them (RFC 6598, and RFC 7335 with DS-Lite).
var shared = [...]netip.Prefix{netip.MustParsePrefix("100.64.0.0/10"), netip.MustParsePrefix("192.0.0.0/29")}

// inner reports whether an address is not globally routable to this router.
func inner(a netip.Addr) bool {
	return !a.IsGlobalUnicast() || a.IsPrivate() || shared[0].Contains(a) || shared[1].Contains(a)
}
