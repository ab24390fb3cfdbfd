package discovery

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// A record has the host names of its gateway's endpoints beside their addresses. A gateway whose address has changed may
// be unreachable, and then cannot send a record with the new address. So its peers resolve the names while the gateway
// does not answer. The resulting addresses are not trusted, just like the addresses in the record.

const (
	// maxNamedEndpoints is how many addresses from the names of one peer are used.
	maxNamedEndpoints = 6
	// pausePerPeerName extends the interval between lookups, so that a gateway makes about four lookups a second
	// however many peers are unreachable.
	pausePerPeerName = 250 * time.Millisecond
)

// EndpointsOf returns the addresses of a gateway's host names, if the gateway is unreachable, and the endpoints of its record.
func (s *Service) EndpointsOf(r *record.Record) []netip.AddrPort {
	named := slices.DeleteFunc(s.resolver.addrsOf(r.ID), func(e netip.AddrPort) bool { return slices.Contains(r.Endpoints, e) })
	return append(named, r.Endpoints...)
}

// NamedEndpoints returns the public addresses of the host names of all unreachable gateways.
func (s *Service) NamedEndpoints() (all []netip.AddrPort) {
	for _, r := range s.unreachableWithNames() {
		all = append(all, s.resolver.addrsOf(r.ID)...)
	}
	return slices.DeleteFunc(all, func(e netip.AddrPort) bool { return isPrivate(e.Addr()) })
}

// unreachableWithNames returns the records whose host names are to be resolved. Normally those are the records of the
// peers that do not answer. While no peer at all answers, the gateways that are not peers count too, also with an
// expired record: a leaf has few peers, and after a long pause all records have expired.
func (s *Service) unreachableWithNames() []*record.Record {
	isolated := sync.OnceValue(s.isolated)
	wanted := func(r *record.Record) bool {
		if len(r.EndpointNames) == 0 || r.ID == s.cfg.Self.ID || r.Left || s.cfg.Peers.Alive(r.ID) {
			return false
		}
		return s.cfg.Peers.Knows(r.ID) || (isolated() && !s.cfg.Revocations.Revoked(r.Chain))
	}
	records := slices.Concat(s.cfg.Registry.All(), s.cfg.Registry.Expired())
	return slices.DeleteFunc(records, func(r *record.Record) bool { return !wanted(r) })
}

// resolvePeers starts the lookups that are due for the names of unreachable gateways.
func (s *Service) resolvePeers(ctx context.Context, lookups *sync.WaitGroup) {
	records := s.unreachableWithNames()
	names, count := s.resolver.setPeers(records)
	s.cfg.Report.Scope("peers").WarnIf(check.DNS, "the host name of an unreachable gateway is of no use now", s.resolver.firstFailure(records))
	for _, r := range records {
		pause := slowLookupPause
		if s.recentlyLost(r) {
			pause = fastLookupPause
		}
		pause = max(pause, time.Duration(count)*pausePerPeerName)
		for _, n := range names[r.ID] {
			if s.resolver.begin(n, pause) {
				lookups.Go(func() { s.refreshPeerName(ctx, r.ID, n) })
			}
		}
	}
}

// refreshPeerName resolves a name of an unreachable gateway, and updates the gateway's candidates if the addresses have changed.
func (s *Service) refreshPeerName(ctx context.Context, id trust.GatewayID, n *hostName) {
	changed, err := s.resolver.resolve(ctx, n)
	s.resolver.setFailure(n, err)
	if err != nil {
		s.cfg.Report.Count("endpoint-name.failed")
		s.cfg.Report.Log.Debug("host name of a peer not resolved", "peer", id.Short(), "name", n.text, "err", err)
	}
	if !changed {
		return
	}
	if r, ok := s.cfg.Registry.Get(id); ok {
		s.UpdateCandidates(r)
	}
	if s.isolated() { // The other gateway may have forgotten this gateway, and would then answer only an introduction.
		s.seedsChanged.Fire() // This starts a round of introductions.
	}
}

// setPeers replaces the names of peers by the valid names of the records, and returns the names and their number.
// A name that remains keeps its addresses.
func (r *resolver) setPeers(records []*record.Record) (names map[trust.GatewayID][]*hostName, count int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	names = make(map[trust.GatewayID][]*hostName)
	for _, rec := range records {
		known := r.ofPeers[rec.ID]
		for _, text := range rec.EndpointNames {
			host, port, err := ParseHostPort(text)
			if err != nil {
				continue
			}
			n := &hostName{text: text, host: host, port: port}
			if i := slices.IndexFunc(known, func(k *hostName) bool { return k.text == text }); i >= 0 {
				n = known[i]
			}
			names[rec.ID] = append(names[rec.ID], n)
			count++
		}
	}
	r.ofPeers = names
	return names, count
}

func (r *resolver) setFailure(n *hostName, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	n.failure = err
}

// firstFailure returns the error of the last lookup, for the first name of the records that has such an error.
func (r *resolver) firstFailure(records []*record.Record) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, rec := range records {
		for _, n := range r.ofPeers[rec.ID] {
			if n.failure != nil {
				return fmt.Errorf("%s of gateway %s: %w", n.text, rec.Chain.Certificate.Gateway, n.failure)
			}
		}
	}
	return nil
}

// addrsOf returns the addresses of a peer's names.
func (r *resolver) addrsOf(id trust.GatewayID) (addrs []netip.AddrPort) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range r.ofPeers[id] {
		for _, e := range n.addrs {
			if len(addrs) < maxNamedEndpoints && !slices.Contains(addrs, e) {
				addrs = append(addrs, e)
			}
		}
	}
	return addrs
}
