// Package portmap keeps a port mapping for one UDP port on the NAT router of this host, by PCP (RFC
// 6887), NAT-PMP (RFC 6886) or UPnP (Internet Gateway Device), whichever the router supports.
//
// In this package, "gateway" means that router, which is the default gateway of this host, and not a gateway of the mesh.
//
// The package talks only to the default gateway. It counts packets from other hosts, but accepts no mapping from them,
// and it contacts no other address that the gateway names. Otherwise an attacker on the LAN could make this host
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

// Method is a port mapping protocol.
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
	// refreshInterval is the longest pause between renewals. A renewal restores a mapping that the router has lost, and
	// reveals a new external address. The epoch field of PCP and NAT-PMP should signal both events, but is no substitute:
	// miniupnpd 2.3.1 does not reset its epoch for either event if system_uptime=yes is set, as on Debian.
	refreshInterval = 10 * time.Second
	// minRefreshInterval is the shortest pause between renewals, however short the lease is (RFC 6887, section 11.2.1).
	minRefreshInterval = 4 * time.Second
	// routeCheckInterval is how often Run checks the default route, which is cheap.
	routeCheckInterval = 5 * time.Second
	// minBackoff and maxBackoff bound the pause between searches that find nothing. The pause grows slowly, because a
	// router that boots together with this host after a power cut may need minutes.
	minBackoff = 5 * time.Second
	maxBackoff = 10 * time.Minute
	// releaseTimeout bounds the request that deletes the mapping.
	releaseTimeout = 2 * time.Second
)

// Route is the default route of this host. The zero value is none.
type Route struct {
	Gateway netip.Addr // the next hop, if there is one
	Local   netip.Addr // this host's source address on that route
}

// Network opens sockets. Addresses are literal.
type Network interface {
	ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error)
	Dial(ctx context.Context, network, address string) (net.Conn, error)
}

// Config says what to map.
type Config struct {
	Port    uint16                      // the UDP port of this host
	Nonce   [12]byte                    // authorises changes of a PCP mapping; must be hard to guess, and the same in each run
	Route   func() Route                // returns the current IPv4 default route
	Network Network                     // nil means the network of this host
	Changed func()                      // called when the external address changes or is lost; may be nil
	Count   func(reason string)         // called for each dropped packet; may be nil
	Logger  *slog.Logger                // nil means nothing is logged
	methods func(*udpClient) []protocol // for tests; nil means all
}

// State is the current status of the mapping.
type State struct {
	Gateway  netip.Addr
	Method   Method         // the protocol by which the gateway has granted the mapping; empty without a mapping
	External netip.AddrPort // the address and port at which other hosts reach Config.Port
	Until    time.Time      // when the mapping expires unless it is renewed; zero if it is permanent
	Why      string         // why there is no mapping, or why its last renewal failed
}

// protocol is the client of one Method.
type protocol interface {
	method() Method
	// acquire creates or renews the mapping, if possible with the suggested external address and port.
	acquire(ctx context.Context, at Route, suggested netip.AddrPort) (lease, error)
	// release deletes the mapping.
	release(ctx context.Context, at Route) error
}

// lease is a mapping that the gateway has granted.
type lease struct {
	external netip.AddrPort
	lifetime time.Duration // 0 means permanent
}

// errSilent means that the gateway does not answer a protocol, or does not support its version.
var errSilent = errors.New("no answer")

// Mapper keeps the port mapped while it runs. Run checks the default route every few seconds.
// Whenever a request is due, Run starts a search: it tries the protocols in turn until the gateway grants a mapping.
// A search both creates and renews the mapping. After a success, the next search is due within refreshInterval.
// After a failure, it is due after a backoff.
type Mapper struct {
	cfg     Config
	methods []protocol
	settled chan struct{} // closed when the first search is over

	// Only Run uses these fields.
	route        Route          // the default route at the last check
	lastProtocol protocol       // the protocol that last obtained a mapping on route; nil if none has
	held         bool           // the gateway may still have the mapping made with lastProtocol
	expires      time.Time      // when that mapping expires
	mappedRoute  Route          // the route on which a usable mapping was last granted; it is kept when the link goes down
	external     netip.AddrPort // the external address and port of the mapping on mappedRoute
	due          time.Time      // when the gateway is asked again
	backoff      time.Duration  // the pause after the next failed search

	mu    sync.Mutex // guards state
	state State
}

// New returns a mapper that does nothing yet.
func New(cfg Config) *Mapper {
	if cfg.Network == nil {
		cfg.Network = hostNetwork{}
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
		cfg.methods = func(a *udpClient) []protocol {
			return []protocol{
				&pcp{udpClient: a, port: cfg.Port, nonce: cfg.Nonce}, &natpmp{udpClient: a, port: cfg.Port}, &upnp{udpClient: a, port: cfg.Port},
			}
		}
	}
	a := &udpClient{network: cfg.Network, count: cfg.Count}
	return &Mapper{cfg: cfg, methods: cfg.methods(a), settled: make(chan struct{})}
}

// State returns the current status of the mapping.
func (m *Mapper) State() State {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.state
}

// Settled is closed when every protocol was tried for the first time, or none needs to be.
func (m *Mapper) Settled() <-chan struct{} { return m.settled }

// Run keeps the port mapped until ctx ends, and then releases the mapping.
func (m *Mapper) Run(ctx context.Context) error {
	defer m.releaseMapping(context.WithoutCancel(ctx))
	for first := true; ; first = false {
		m.step(ctx)
		if first {
			close(m.settled)
		}
		wait := loop.Aligned(routeCheckInterval)
		if left := time.Until(m.due); left > 0 {
			wait = min(wait, left)
		}
		if !loop.Sleep(ctx, wait) {
			return nil
		}
	}
}

// step starts afresh if the default route has changed, and asks the gateway if a request is due.
func (m *Mapper) step(ctx context.Context) {
	if route := m.cfg.Route(); route != m.route {
		m.releaseMapping(ctx) // only works if the old gateway is still reachable
		m.route = route
		m.lastProtocol = nil
		m.due = time.Time{}
		m.backoff = minBackoff
	}
	switch {
	case !isNonPublic(m.route.Local):
		m.publish(State{Gateway: m.route.Gateway, Why: "not needed: this host has a public address"})
	case !m.route.Gateway.IsValid():
		m.publish(State{Why: "this host has no default gateway for IPv4"})
	case time.Now().Before(m.due): // no request is due yet
	default:
		m.search(ctx)
	}
}

// search tries each protocol until the gateway grants or renews the mapping, starting with the protocol that worked last.
// If all protocols fail, State still shows an earlier mapping until that mapping expires.
func (m *Mapper) search(ctx context.Context) {
	// Ask for the external address and port that this router has granted before, so that the endpoint stays the same.
	// Without an earlier mapping, ask for the same port number as on this host.
	suggested := netip.AddrPortFrom(netip.IPv4Unspecified(), m.cfg.Port)
	if m.route == m.mappedRoute {
		suggested = m.external
	}
	var refusal error // the first error other than errSilent
	for _, f := range m.order() {
		got, err := f.acquire(ctx, m.route, suggested)
		if ctx.Err() != nil {
			if err == nil {
				m.lastProtocol = f
				m.held = true // Run releases the mapping when it returns
			}
			return
		}
		m.cfg.Logger.Debug("gateway asked for a port mapping", "endpoint", m.route.Gateway, "step", f.method(), "err", err)
		if err == nil {
			m.lastProtocol = f
			m.held = true
			m.handleLease(ctx, got)
			return
		}
		if refusal == nil && !errors.Is(err, errSilent) {
			refusal = fmt.Errorf("%s: %w", f.method(), err)
		}
	}
	// All protocols have failed.
	s := State{Gateway: m.route.Gateway}
	m.held = m.held && time.Now().Before(m.expires)
	if m.held {
		s = m.State()
	}
	switch {
	case refusal != nil:
		s.Why = fmt.Sprintf("router %v forwards no port: %v", m.route.Gateway, refusal)
	case m.route == m.mappedRoute:
		s.Why = fmt.Sprintf("router %v no longer answers", m.route.Gateway)
	default:
		s.Why = fmt.Sprintf("router %v does not speak PCP, NAT-PMP or UPnP", m.route.Gateway)
	}
	m.retry(s)
}

// retry schedules the next search after a failure, and publishes s. The backoff does not grow for a router that has
// mapped the port before: that router is probably restarting, or its uplink is down.
func (m *Mapper) retry(s State) {
	m.due = time.Now().Add(m.backoff)
	if m.route != m.mappedRoute {
		m.backoff = min(m.backoff+m.backoff/4, maxBackoff)
	}
	m.publish(s)
}

// order returns the protocols to try, beginning with the protocol that worked last.
func (m *Mapper) order() []protocol {
	if m.lastProtocol == nil {
		return m.methods
	}
	out := []protocol{m.lastProtocol}
	for _, f := range m.methods {
		if f != m.lastProtocol {
			out = append(out, f)
		}
	}
	return out
}

// handleLease publishes a granted mapping and schedules its renewal. If the external address is not public, the mapping
// is useless, and handleLease releases it.
func (m *Mapper) handleLease(ctx context.Context, got lease) {
	now := time.Now()
	if isNonPublic(got.external.Addr()) {
		m.releaseMapping(ctx)
		why := fmt.Sprintf("router %v is behind another NAT: its external address is %v", m.route.Gateway, got.external.Addr())
		m.retry(State{Gateway: m.route.Gateway, Why: why})
		return
	}
	s := State{Gateway: m.route.Gateway, Method: m.lastProtocol.method(), External: got.external}
	if got.lifetime > 0 {
		s.Until = now.Add(got.lifetime)
	} else {
		got.lifetime = lifetime // a permanent mapping is checked like any other, because the router may lose it
	}
	m.mappedRoute = m.route
	m.external = got.external
	m.backoff = minBackoff
	m.expires = now.Add(got.lifetime)
	// Renew after half of the lease, within the bounds minRefreshInterval and refreshInterval.
	m.due = now.Add(max(min(got.lifetime/2, refreshInterval), minRefreshInterval))
	m.publish(s)
}

// publish stores the state. If the external address or port has changed, it logs that and calls Config.Changed.
func (m *Mapper) publish(s State) {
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

// releaseMapping asks the gateway to delete the mapping, if there is a mapping.
func (m *Mapper) releaseMapping(ctx context.Context) {
	if !m.held {
		return
	}
	m.held = false
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	if err := m.lastProtocol.release(ctx, m.route); err != nil {
		m.cfg.Logger.Debug("port mapping not released, it will expire", "endpoint", m.route.Gateway, "err", err)
	}
}

// carrierNAT are the prefixes that providers use for customers without a public address (RFC 6598, and RFC 7335 with
// DS-Lite). They are not routed on the internet, but netip.Addr.IsPrivate does not include them.
var carrierNAT = [...]netip.Prefix{netip.MustParsePrefix("100.64.0.0/10"), netip.MustParsePrefix("192.0.0.0/29")}

// isNonPublic reports whether an address is not globally routable. That includes the zero address.
func isNonPublic(a netip.Addr) bool {
	return !a.IsGlobalUnicast() || a.IsPrivate() || carrierNAT[0].Contains(a) || carrierNAT[1].Contains(a)
}
