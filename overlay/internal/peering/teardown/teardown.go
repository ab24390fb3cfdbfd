// Package teardown ends the TCP connections of a member whose run has ended, as a kernel does for a process that exits.
// The network stack of a killed program sends no FIN and no reset, so the other ends would wait for hours.
//
// A run is the life of one process of a member. A program is a member whose sockets are in that process (isProgram).
// A run ends with a restart, an expiry, a removal, or a death that the mesh has confirmed (death.go).
// All four lead to Service.end. docs/decisions/0022-the-end-of-a-run.md has the reasons.
// inherit.go finds the runs that have ended while a gateway was off.
package teardown

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/leaves"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// inheritFor is how long after its start a gateway expects connections that are older than its own run.
// After that time, no ephemeral certificate from before the start is accepted (ca.EphemeralLifetime and trust.EphemeralTolerance).
const inheritFor = 15 * time.Minute

// Connections are the TCP connections that this member has or forwards. netstack.Stack and router.Connections implement it.
// Probe and Reset do not block, and may call their argument later.
type Connections interface {
	// Remotes returns at least the addresses of other members with which there is a connection.
	Remotes() []netip.Addr
	// Probe makes the connections with some addresses send a segment. A host that has lost a connection answers with a reset.
	Probe(func(netip.Addr) bool)
	// Reset ends the connections with some addresses.
	Reset(func(netip.Addr) bool)
}

// Config has the dependencies of a Service.
type Config struct {
	Self     *state.Identity
	Report   *telemetry.Reporter
	Registry Registry
	Peers    *peers.Table
	Prober   *path.Prober
	API      *peerapi.API
	Leaves   *leaves.Service
	// Connections is nil if this member has no data path.
	Connections Connections
	// Forwards says that Connections are the conntrack entries of the kernel and of LAN hosts. Those connections outlast
	// the runs of gateways. If Forwards is false, the connections are in this process.
	Forwards bool
	// ResetWriters ends the connections with some addresses that have unacknowledged data. It is nil with Forwards.
	ResetWriters func(func(netip.Addr) bool)
	// ProbeIPv6 is a cheaper Connections.Probe for IPv6 addresses. It is nil without Forwards.
	ProbeIPv6 func(func(netip.Addr) bool)
	// PortClosed reports whether a host answers a datagram with "port unreachable".
	PortClosed func(context.Context, netip.AddrPort) bool
}

// Service watches the runs of the peers, and resets or probes the connections that depend on a run that has ended.
// It is safe for concurrent use.
type Service struct {
	cfg     Config
	started time.Time
	changed loop.Trigger // wakes Run when the due time of a suspect has changed

	mu sync.Mutex // guards all below, and the suspects; nothing is called under it
	// records has a copy of each peer's record, because the registry drops a record before it reports the removal.
	records  map[trust.GatewayID]*record.Record
	suspects map[trust.GatewayID]*suspect
}

// New returns a Service.
func New(cfg Config) *Service {
	return &Service{
		cfg:      cfg,
		started:  time.Now(),
		changed:  loop.NewTrigger(),
		records:  make(map[trust.GatewayID]*record.Record),
		suspects: make(map[trust.GatewayID]*suspect),
	}
}

// PeerUpdated stores the record of a peer. A new peer counts as silent until it answers.
func (s *Service) PeerUpdated(r *record.Record) {
	if s.cfg.Connections == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.records[r.ID] == nil {
		s.suspectLocked(r, time.Now())
	}
	s.records[r.ID] = r
}

// PeerStarted is called when this run sees a peer's boot ID for the first time. Conntrack may still have connections
// with a program that has restarted while this gateway was off. So for inheritFor after its own start, the gateway
// treats the first boot ID of a program as a restart.
func (s *Service) PeerStarted(id trust.GatewayID) {
	r := s.record(id)
	mayHaveInherited := s.cfg.Forwards && time.Since(s.started) < inheritFor
	if r != nil && isProgram(r) && mayHaveInherited {
		s.end(restarted, r)
	}
}

// PeerRestarted probes the connections with a peer that has another boot ID than before.
func (s *Service) PeerRestarted(id trust.GatewayID) {
	if r := s.record(id); r != nil {
		s.end(restarted, r)
	}
}

// PeerRemoved is called when a peer has left, was revoked or has expired, or when a session with a leaf has ended.
// It ends the peer's connections, unless the peer is still in the mesh.
func (s *Service) PeerRemoved(id trust.GatewayID) {
	s.mu.Lock()
	r := s.records[id]
	delete(s.records, id)
	s.mu.Unlock()
	if r == nil || s.mayReturn(id) {
		return
	}
	s.mu.Lock()
	delete(s.suspects, id)
	s.mu.Unlock()
	s.end(gone, r)
}

// Resumed is called when this member has slept. Its peers may have taken it for dead, so it probes its own connections.
func (s *Service) Resumed() {
	if s.cfg.Connections != nil && !s.cfg.Forwards {
		s.cfg.Connections.Probe(func(netip.Addr) bool { return true })
	}
}

func (s *Service) record(id trust.GatewayID) *record.Record {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.records[id]
}

// mayReturn reports whether a member is still in the mesh, with or without a session.
func (s *Service) mayReturn(id trust.GatewayID) bool {
	r, known := s.cfg.Registry.Get(id)
	isMember := known && s.cfg.Registry.IsMember(r)
	return isMember || s.cfg.Leaves.CanConnect(id)
}

// outcome says what has followed a run.
type outcome int

const (
	restarted outcome = iota // a later run has answered
	gone                     // the member was removed, has expired or is dead
)

// end handles the end of a run of these members. It probes or resets the connections that depend on those runs.
//
// An address has a successor if a later run or another member has taken the address over. Only the successor knows which
// connections it has, so the connections with that address are probed. The connections with the other addresses are reset.
func (s *Service) end(next outcome, members ...*record.Record) {
	// matching selects the addresses of the members that have a successor, or those that have none.
	matching := func(withSuccessor bool) func(netip.Addr) bool {
		return func(addr netip.Addr) bool {
			i := slices.IndexFunc(members, func(r *record.Record) bool { return s.dependsOnRun(r, addr) })
			if i < 0 {
				return false
			}
			hasSuccessor := next == restarted || s.hasSuccessor(members[i], addr)
			return hasSuccessor == withSuccessor
		}
	}
	abandoned, takenOver := matching(false), matching(true)
	isStandalone := func(r *record.Record) bool { return site.PlacementOf(r).Standalone }
	onlyOverlays := s.cfg.ProbeIPv6 != nil && !slices.ContainsFunc(members, isStandalone) // see dependsOnRun
	if next == restarted && onlyOverlays {                                                // after a restart, no address is abandoned
		s.cfg.ProbeIPv6(takenOver)
		return
	}
	s.cfg.Connections.Reset(abandoned)
	s.cfg.Connections.Probe(takenOver)
}

// dependsOnRun reports whether the connections with an address depend on the run of a member.
// A connection between the hosts of two LANs depends on no run. So between two gateways with LANs, only the other
// gateway's overlay address counts. In all other cases, each address of the member counts.
func (s *Service) dependsOnRun(r *record.Record, addr netip.Addr) bool {
	return r.HasAddress(addr) && (!s.cfg.Forwards || isOwnAddress(r, addr))
}

// isOwnAddress reports whether an address is that of a member itself, and not that of a host in its LAN.
func isOwnAddress(r *record.Record, addr netip.Addr) bool {
	return addr == r.Overlay || site.PlacementOf(r).Standalone && r.HasAddress(addr)
}

// hasSuccessor reports whether, after a run of r has ended, another member or a live later run of r announces an address.
func (s *Service) hasSuccessor(r *record.Record, addr netip.Addr) bool {
	minBits := 0 // the shortest prefix length with which a member can be the successor
	if site.PlacementOf(r).Standalone || addr == r.Overlay {
		// The address is that of r itself, and not that of a host behind r. A gateway that announces the LAN around the
		// address has none of the address's connections, so a shorter prefix does not count.
		minBits = longestMatch(r, addr)
	}
	holders := s.cfg.Registry.Find(func(other *record.Record) bool { return longestMatch(other, addr) >= minBits })
	return slices.ContainsFunc(holders, func(other *record.Record) bool {
		return s.cfg.Registry.IsMember(other) && (other.ID != r.ID || s.cfg.Peers.Alive(r.ID))
	})
}

// longestMatch returns the length of a member's longest prefix that contains an address, or -1 without such a prefix.
func longestMatch(r *record.Record, addr netip.Addr) int {
	if addr == r.Overlay {
		return addr.BitLen()
	}
	bits := -1
	for _, route := range r.Routes {
		if route.Prefix.Contains(addr) {
			bits = max(bits, route.Prefix.Bits())
		}
	}
	return bits
}

// isProgram reports whether the sockets of a member are in its process, and so end with that process.
func isProgram(r *record.Record) bool { return r.Capabilities&record.Standalone != 0 }
