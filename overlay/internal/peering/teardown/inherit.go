package teardown

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// Conntrack outlasts a run of a gateway, but the records of leaves do not. So a gateway that starts looks up the owner of
// each address with which its hosts have connections. An owner that is found becomes a peer, and death.go applies to it.
// If an address stays without an owner for unclaimedFor while the uplink works, its connections are reset.

const (
	// lookupPause is the time between two lookups of an address that has no owner.
	lookupPause = 5 * time.Second
	// unclaimedFor is how long an address must stay without an owner. A leaf with a connection calls its peer every 8 s.
	unclaimedFor = 45 * time.Second
	// maxLookups bounds the lookups that run at one time.
	maxLookups = 16
)

// runInherited resets the connections of an earlier run of this gateway whose remote address belongs to no member.
// It returns when each address has an owner or was reset, or when ctx ends.
func (s *Service) runInherited(ctx context.Context) {
	if !s.cfg.Forwards || s.cfg.Connections == nil {
		return
	}
	unclaimed := s.cfg.Connections.Remotes()
	for began := time.Now(); len(unclaimed) > 0 && loop.Sleep(ctx, lookupPause); {
		unclaimed = slices.DeleteFunc(unclaimed, func(addr netip.Addr) bool { return !s.isUnclaimed(addr) })
		s.lookUp(ctx, unclaimed)
		if time.Since(began) >= unclaimedFor && s.ownersWouldBeKnown() && ctx.Err() == nil {
			s.cfg.Connections.Reset(func(addr netip.Addr) bool {
				return slices.Contains(unclaimed, addr) && s.isUnclaimed(addr) && !s.isInDirectory(addr)
			})
			return
		}
	}
}

// lookUp opens a session with the leaf that has each address, if this gateway or another gateway knows that leaf.
func (s *Service) lookUp(ctx context.Context, addrs []netip.Addr) {
	var lookups errgroup.Group
	lookups.SetLimit(maxLookups)
	for _, addr := range addrs {
		lookups.Go(func() error {
			s.cfg.Leaves.OpenSessionsFor(ctx, addr.String())
			return nil
		})
	}
	_ = lookups.Wait() // no function returns an error
}

// isUnclaimed reports whether the mesh reserves an address for single members, and no peer has that address. The mesh
// reserves the block of overlay addresses and the pools.
func (s *Service) isUnclaimed(addr netip.Addr) bool {
	reserved := []netip.Prefix{s.cfg.Self.Block}
	for _, r := range s.cfg.Registry.Find(func(r *record.Record) bool { return len(r.Pools) > 0 }) {
		reserved = append(reserved, r.Pools...)
	}
	i := slices.IndexFunc(reserved, func(p netip.Prefix) bool { return p.Contains(addr) })
	if i < 0 || addr == s.cfg.Self.Overlay {
		return false
	}
	// A route around the pool, such as that of an exit node, does not make its gateway the owner.
	owners := s.cfg.Registry.Find(func(r *record.Record) bool { return longestMatch(r, addr) >= reserved[i].Bits() })
	return !slices.ContainsFunc(owners, s.cfg.Registry.IsMember)
}

// isInDirectory reports whether the directory of leaves has a member with an address. A gateway at its limit of
// sessions knows a leaf only from the directory.
func (s *Service) isInDirectory(addr netip.Addr) bool {
	return slices.ContainsFunc(s.cfg.Registry.Directory().Leaves(addr.String()), s.cfg.Registry.IsMember)
}

// ownersWouldBeKnown reports whether an address without an owner can be taken as abandoned: a living owner has had the
// time to register, or has lost its certificate. An owner can register only while this gateway's uplink works. The proof
// of the uplink is a member outside this LAN that has answered for all of unclaimedFor.
func (s *Service) ownersWouldBeKnown() bool {
	others := s.cfg.Registry.Find(func(r *record.Record) bool { return r.ID != s.cfg.Self.ID })
	if !slices.ContainsFunc(others, s.cfg.Registry.IsMember) {
		// This gateway is the only member, so no other issuer can have renewed the certificate of a leaf.
		// After inheritFor, the certificates from before the start have expired.
		return time.Since(s.started) > inheritFor
	}
	return slices.ContainsFunc(others, func(r *record.Record) bool {
		_, alive, since := s.cfg.Peers.Liveness(r.ID)
		return alive && s.cfg.Self.Now().Sub(since) >= unclaimedFor && !s.sharesUplink(r)
	})
}
