package discovery

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// Host names are resolved at the start, often while a peer is unreachable, and seldom otherwise, so that the mesh
// follows dynamic DNS.
const (
	// lookupTimeout bounds one lookup. resolv.conf(5) gives each of up to three servers 5 s.
	lookupTimeout = 15 * time.Second
	// lookupTick is how often RunDNS checks whether lookups are due.
	lookupTick = 5 * time.Second
	// The backoff between lookups while a peer is unreachable, and the interval otherwise.
	minLookupPause  = 5 * time.Second
	maxLookupPause  = time.Minute
	idleLookupPause = 5 * time.Minute
	// maxNameAddrs is how many addresses of one name are used.
	maxNameAddrs = 4
)

// hostName is a configured host name with a port.
type hostName struct {
	text  string // as configured
	host  string
	port  uint16
	seed  bool             // false: an endpoint of this gateway
	addrs []netip.AddrPort // of the last successful lookup
	busy  bool             // a lookup is running
}

// resolver caches the addresses of the configured host names.
type resolver struct {
	lookup func(ctx context.Context, host string) ([]netip.Addr, error)
	names  []*hostName
	mu     sync.Mutex // guards addrs and busy of each name
}

func newResolver(cfg Config) *resolver {
	r := &resolver{lookup: systemLookup}
	if cfg.LookupHost != nil {
		r = &resolver{lookup: cfg.LookupHost}
	}
	for i, text := range slices.Concat(cfg.EndpointNames, cfg.SeedNames) {
		host, port, _ := ParseHostPort(text) // validated by overlay.Config
		r.names = append(r.names, &hostName{text: text, host: host, port: port, seed: i >= len(cfg.EndpointNames)})
	}
	return r
}

func systemLookup(ctx context.Context, host string) ([]netip.Addr, error) {
	return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
}

// addrs returns the addresses of the seeds' names, or of this gateway's.
func (r *resolver) addrs(seeds bool) []netip.AddrPort {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []netip.AddrPort
	for _, n := range r.names {
		if n.seed == seeds {
			out = append(out, n.addrs...)
		}
	}
	return out
}

// begin marks a name as busy and reports whether it was idle.
func (r *resolver) begin(n *hostName) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	idle := !n.busy
	n.busy = true
	return idle
}

// resolve looks a name up and reports whether its addresses have changed. A failure keeps the old addresses, because
// the DNS server may be behind the link that is down.
func (r *resolver) resolve(ctx context.Context, n *hostName) (changed bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	found, err := r.lookup(ctx, n.host)
	var addrs []netip.AddrPort
	var unusable netip.Addr
	for _, a := range found {
		a = a.Unmap().WithZone("")
		e := netip.AddrPortFrom(a, n.port)
		switch {
		case !a.IsGlobalUnicast() && (!n.seed || !a.IsLoopback()):
			unusable = a
		case len(addrs) < maxNameAddrs && !slices.Contains(addrs, e):
			addrs = append(addrs, e)
		}
	}
	slices.SortFunc(addrs, netip.AddrPort.Compare) // round-robin DNS is no change
	r.mu.Lock()
	defer r.mu.Unlock()
	n.busy = false
	switch {
	case err != nil:
		return false, err
	case len(addrs) == 0 && unusable.IsValid():
		return false, fmt.Errorf("it leads to %v, which peers cannot reach; look for it in /etc/hosts", unusable)
	case len(addrs) == 0:
		return false, errors.New("it has no address")
	}
	changed = !slices.Equal(n.addrs, addrs)
	n.addrs = addrs
	return changed, nil
}

// RunDNS resolves the configured names and, on an IPv6-only host, the NAT64 prefix. Each lookup has its own
// goroutine, so that one that hangs delays no other.
func (s *Service) RunDNS(ctx context.Context) error {
	var lookups sync.WaitGroup
	defer lookups.Wait()
	tick := lookupTick
	if len(s.resolver.names) == 0 {
		tick = maxLookupPause // only for NAT64
	}
	var last time.Time
	for pause := minLookupPause; ; {
		wait := idleLookupPause
		if s.cfg.Peers.Incomplete() {
			wait = pause
		} else {
			pause = minLookupPause
		}
		if now := time.Now(); last.IsZero() || now.Sub(last) >= wait {
			last, pause = now, min(2*pause, maxLookupPause)
			if s.isIPv6Only() {
				lookups.Go(func() { s.refreshNAT64(ctx) })
			}
			for _, n := range s.resolver.names {
				if s.resolver.begin(n) {
					lookups.Go(func() { s.refreshName(ctx, n) })
				}
			}
		}
		if !loop.Sleep(ctx, loop.Coarse(tick)) {
			return nil
		}
	}
}

func (s *Service) refreshName(ctx context.Context, n *hostName) {
	changed, err := s.resolver.resolve(ctx, n)
	if ctx.Err() != nil {
		return
	}
	key := "endpoints"
	if n.seed {
		key = "seeds"
	}
	s.cfg.Report.WarnIf("dns/"+key+" "+n.text, key+": the host name in "+n.text+" is of no use now", err)
	switch {
	case changed && n.seed:
		for _, r := range s.cfg.Registry.All() {
			s.UpdateCandidates(r)
		}
		s.seedsChanged.Fire()
	case changed:
		s.cfg.Listener.EndpointsChanged()
	}
}
