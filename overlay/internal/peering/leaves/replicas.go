package leaves

import (
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// A site can consist of interchangeable members, such as the instances of one server program. The name of the site then
// stands for any of these replicas, and a replica that is down should not be chosen. Dials, lookups and open connections
// all use Reachability to decide which replicas answer.

// IsReplica reports whether a member is one of the interchangeable members that the name of its site stands for. Such a
// member is a leaf or is standalone, which means that it is not connected to the networks of its site.
func IsReplica(r *record.Record, name string) bool {
	c := r.Chain.Certificate
	return c.Site == name && c.Gateway != name && (c.Leaf || site.PlacementOf(r).Standalone)
}

// Reachability is what this member has observed of another member. A valid certificate does not show that a member runs.
type Reachability int

// The values of Reachability.
const (
	Unknown    Reachability = iota // there is no session, so the member is not probed
	Connecting                     // the first reply to a probe may still be on its way
	Up                             // the member answers probes, or is this member
	Down                           // the member does not answer probes
)

// Reachability returns what this member has observed of the member with an ID.
func (s *Service) Reachability(id trust.GatewayID) Reachability {
	// The member has been probed since its session opened or, without a session, since this member started.
	since := s.started
	s.update(id, func(se *session, _ time.Time) { since = se.opened })
	switch validated, alive, _ := s.cfg.Peers.Liveness(id); {
	case alive || id == s.cfg.Self.ID:
		return Up
	case !s.cfg.Peers.Knows(id):
		return Unknown
	case !validated && time.Since(since) < attachTimeout:
		return Connecting
	}
	return Down
}

// JustStarted reports whether the replies to the first probes after the start may still be on their way.
func (s *Service) JustStarted() bool { return time.Since(s.started) < attachTimeout }

// choose returns a random sample of the members that were found for a target. The sample leaves out the replicas that
// are down, unless all are down: the caller may reach a replica that this gateway does not reach.
func (s *Service) choose(found []*record.Record, t target) []*record.Record {
	// The rules for replicas apply only if all members are replicas.
	if slices.ContainsFunc(found, func(r *record.Record) bool { return !IsReplica(r, t.host) }) {
		return peers.Sample(found, maxTargets)
	}
	down := func(r *record.Record) bool { return s.Reachability(r.ID) == Down }
	if others := slices.DeleteFunc(slices.Clone(found), down); len(others) > 0 {
		found = others
	}
	// Each session costs its replica handshakes and probes. The sample therefore starts small, and grows with the number
	// of replicas that the caller already has and lists in t.except.
	return peers.Sample(found, min(max(firstReplicas, len(t.except)), maxTargets))
}
