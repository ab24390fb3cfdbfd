package enrol

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

const (
	// lookupTimeout is how long a DNS server that is down delays a join.
	lookupTimeout = 3 * time.Second
	// maxNameAddrs is how many addresses of one name are tried.
	maxNameAddrs = 4
)

// seedsFor returns the addresses that a join tries. The addresses from DNS come first, because they are the most recent.
// The error describes the lookups that failed, and matters only if no seed answers.
func seedsFor(ctx context.Context, t *trust.Ticket, opts meshtypes.JoinOptions) (seeds []netip.AddrPort, _ error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	names := slices.Concat(t.SeedNames, opts.SeedNames)
	found := make([][]netip.AddrPort, len(names))
	errs := make([]error, len(names))
	var wg sync.WaitGroup
	for n, name := range names {
		wg.Go(func() { found[n], errs[n] = lookUp(ctx, opts, name) })
	}
	wg.Wait()
	ofTicket := slices.DeleteFunc(slices.Clone(t.Seeds), func(seed netip.AddrPort) bool {
		return opts.ListenPacket == nil && discovery.LeavesByPublicDefault(seed.Addr())
	})
	for _, seed := range slices.Concat(append(found, ofTicket, opts.Seeds)...) {
		if !slices.Contains(seeds, seed) {
			seeds = append(seeds, seed)
		}
	}
	return seeds, errors.Join(errs...)
}

// onlyPrivateError is the error of a join for which seedsFor has left out all addresses of the ticket.
func onlyPrivateError(t *trust.Ticket) error {
	return fmt.Errorf("the ticket has only the private addresses %v, and this host would send to them by its public default route; "+
		`add the address at which this host reaches the issuer to "seeds" of meshd.yaml, or to Config.Overlay.Seeds of a Go program: %w`,
		t.Seeds, peers.ErrNoPath)
}

// lookUp resolves a seed of the form host:port to at most maxNameAddrs endpoints with global unicast or loopback addresses.
func lookUp(ctx context.Context, o meshtypes.JoinOptions, name string) (seeds []netip.AddrPort, _ error) {
	host, port, err := discovery.ParseHostPort(name)
	if err != nil {
		return nil, fmt.Errorf("seed %q %w", name, err)
	}
	var addrs []netip.Addr
	if o.LookupHost != nil {
		addrs, err = o.LookupHost(ctx, host)
	} else {
		addrs, err = net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	}
	for _, a := range addrs {
		if len(seeds) < maxNameAddrs && (a.IsGlobalUnicast() || a.IsLoopback()) {
			seeds = append(seeds, netip.AddrPortFrom(a.Unmap(), port))
		}
	}
	return seeds, err
}
