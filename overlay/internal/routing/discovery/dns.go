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

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// The mesh follows dynamic DNS: seeds and endpoints may be host names. A name is resolved at the start, and then
// periodically. The lookups are frequent while a peer is unreachable, because an address may have changed, and rare otherwise.

const (
	// lookupTimeout bounds one lookup. resolv.conf(5) gives each of up to three servers 5 s.
	lookupTimeout = 15 * time.Second
	// lookupTick is how often RunDNS checks whether lookups are due.
	lookupTick = 5 * time.Second
	// The intervals between two lookups of a name: during a recent outage, during any other outage, and otherwise.
	fastLookupPause = 10 * time.Second
	slowLookupPause = time.Minute
	idleLookupPause = 5 * time.Minute
	// maxNameAddrs is how many addresses of one name are used.
	maxNameAddrs = 4
)

// hostName is a host name with a port, from the configuration or from the record of a peer.
type hostName struct {
	text  string // as configured
	host  string
	port  uint16
	seed  bool             // false: an endpoint of this gateway or of a peer
	addrs []netip.AddrPort // the result of the last successful lookup
	busy  bool             // a lookup is running
	began time.Time        // when the last lookup began

	failure error // the error of the last lookup; set only for the name of a peer
}

// resolver caches the addresses of host names.
type resolver struct {
	lookup func(ctx context.Context, host string) ([]netip.Addr, error)
	names  []*hostName // from the configuration

	mu      sync.Mutex                      // guards ofPeers, and addrs, busy, began and failure of each name
	ofPeers map[trust.GatewayID][]*hostName // the names of the peers that are unreachable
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

// addrs returns the addresses of the seeds' names if seeds is true, and otherwise those of this gateway's own names.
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

// begin reports whether a lookup of a name is due, and marks the name as busy if so.
func (r *resolver) begin(n *hostName, pause time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if n.busy || !isDue(n.began, pause) {
		return false
	}
	n.busy = true
	n.began = time.Now()
	return true
}

// isDue reports whether a pause has passed, rounded to the nearest lookupTick.
func isDue(last time.Time, pause time.Duration) bool { return time.Since(last) >= pause-lookupTick/2 }

// resolve runs the lookup for which begin has returned true, and reports whether the name's addresses have changed.
// A failure keeps the old addresses, because the DNS server may be behind the link that is down.
func (r *resolver) resolve(ctx context.Context, n *hostName) (changed bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	found, err := r.lookup(ctx, n.host)
	var addrs []netip.AddrPort
	var unusable netip.Addr
	for _, a := range found {
		a = a.Unmap().WithZone("")
		e := netip.AddrPortFrom(a, n.port)
		isLocalSeed := n.seed && a.IsLoopback() // A seed may run on this machine, but an endpoint must be reachable for peers.
		switch {
		case !a.IsGlobalUnicast() && !isLocalSeed:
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

// RunDNS resolves the configured names, the names of unreachable peers and, on an IPv6-only host, the NAT64 prefix.
// Each lookup has its own goroutine, so that a lookup that hangs delays no other lookup.
func (s *Service) RunDNS(ctx context.Context) error {
	var lookups sync.WaitGroup
	defer lookups.Wait()
	var lastNAT64 time.Time
	for {
		pause := s.lookupPause()
		if isDue(lastNAT64, max(pause, slowLookupPause)) {
			lastNAT64 = time.Now()
			if s.isIPv6Only() {
				lookups.Go(func() { s.refreshNAT64(ctx) })
			}
		}
		for _, n := range s.resolver.names {
			if s.resolver.begin(n, pause) {
				lookups.Go(func() { s.refreshName(ctx, n) })
			}
		}
		s.resolvePeers(ctx, &lookups)
		if !loop.Sleep(ctx, loop.Aligned(lookupTick)) {
			return nil
		}
	}
}

// lookupPause returns the interval between two lookups of a configured name.
func (s *Service) lookupPause() time.Duration {
	switch {
	case !s.cfg.Peers.Incomplete(): // There are peers, and all of them answer.
		return idleLookupPause
	case len(s.resolver.names) > 0 && s.InRecentOutage():
		return fastLookupPause
	}
	return slowLookupPause
}

// refreshName resolves a configured name, updates its warning, and passes changed addresses on.
func (s *Service) refreshName(ctx context.Context, n *hostName) {
	changed, err := s.resolver.resolve(ctx, n)
	if ctx.Err() != nil {
		return
	}
	key := "endpoints"
	if n.seed {
		key = "seeds"
	}
	s.cfg.Report.Scope(key+" "+n.text).WarnIf(check.DNS, key+": the host name in "+n.text+" is of no use now", err)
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
