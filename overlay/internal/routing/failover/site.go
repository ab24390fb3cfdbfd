package failover

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// holdDown is how long peers avoid a gateway that is back after a crash, plus the time to move their routes
// (docs/decisions/0004-path-probes.md).
const holdDown = 6 * time.Second

// Listener connects a Site to the components that send. overlay/core/wiring.go implements it.
type Listener interface {
	// SendGossip sends one datagram to a peer, unacknowledged.
	SendGossip(peer trust.GatewayID, packet []byte) error
	// Deliver returns when a peer has this gateway's newest record.
	Deliver(context.Context, trust.GatewayID) error
}

// Config has the dependencies of a Site.
type Config struct {
	Self        *state.Identity
	Report      *telemetry.Reporter
	Registry    Registry
	Revocations Revocations
	Peers       *peers.Table
	Publisher   *announce.Publisher
	LANs        *router.LANs
	Host        interface{ WithdrawOwnAddresses() } // router.Host
	Model       func() *site.Model                  // reconcile.Reconciler.Site; nil: no attached peers
	Listener    Listener

	Started      time.Time // of this run, by the wall clock
	Redistribute bool      // see Exports
	Adopted      bool      // the data path of the last run has kept forwarding
	Drained      bool      // the result of LoadDrained
}

// Site is this gateway's view of the gateways of its site. Safe for concurrent use.
type Site struct {
	cfg      Config
	down     chan trust.GatewayID // gateways of this site whose failure is to be reported
	probed   atomic.Bool          // the other gateways of this site have had time to answer
	draining sync.Mutex           // held from the write of fileDrained until the record is published

	beforeDrain atomic.Pointer[record.Record] // nil except during a drain; see delayVRRPFailover
}

// pendingReports is how many failure reports may wait to be sent.
const pendingReports = 4

// New returns the Site of a gateway that has not published yet.
func New(cfg Config) *Site {
	s := &Site{cfg: cfg, down: make(chan trust.GatewayID, pendingReports)}
	s.markDrained(cfg.Drained)
	cfg.LANs.SetIsolated(cfg.Redistribute && !cfg.Adopted)
	return s
}

// Active returns the name of the gateway to which other sites send a prefix that this gateway announces.
// It returns "" for other prefixes.
//
// Active predicts the choice of the other sites: the live gateway with the best priority. If this gateway is held down
// or reaches no other site, the best other gateway is active whatever its priority.
func (s *Site) Active(prefix netip.Prefix) string {
	// During a drain, peers may still route by the previous record.
	knownToPeers := cmp.Or(s.beforeDrain.Load(), s.cfg.Publisher.Own())
	for _, own := range knownToPeers.Routes {
		if own.Prefix != prefix {
			continue
		}
		self := candidate{s.cfg.Self.Certificate().Gateway, s.cfg.Self.ID, own.Priority}
		others := s.candidates()[prefix]
		if len(others) == 0 {
			return self.name
		}
		bestOther := others[0] // candidates sorts the best gateway first.
		outranked := bestOther.compare(self) < 0
		if outranked || !s.eligible() {
			return bestOther.name
		}
		return self.name
	}
	return ""
}

// IsStandby reports whether this gateway announces a prefix that other sites send to another gateway.
func (s *Site) IsStandby(prefix netip.Prefix) bool {
	active := s.Active(prefix)
	return active != "" && active != s.cfg.Self.Certificate().Gateway
}

// eligible reports whether other sites use this gateway if its priority is the best.
func (s *Site) eligible() bool { return !s.heldDown() && s.reachesOtherSite() }

// heldDown reports whether peers avoid this gateway because it may have crashed.
func (s *Site) heldDown() bool {
	if s.cfg.Self.Now().Sub(s.cfg.Started) >= holdDown {
		return false
	}
	_, err := s.cfg.Self.Store.Load(fileHandedOver)
	shutdownWasGraceful := err == nil
	return !shutdownWasGraceful
}

func (s *Site) reachesOtherSite() bool {
	self := s.cfg.Self
	return slices.ContainsFunc(s.cfg.Registry.All(), func(r *record.Record) bool {
		return site.Of(r.Chain) != site.Of(self.Chain()) && s.cfg.Peers.Alive(r.ID)
	})
}

// Rank compares the gateways of this site that announce a network with an address. shared says that another gateway
// announces such a network too. first says that this gateway is preferred while all are up. Both are false if this
// gateway announces no such network. Host routes do not count.
func (s *Site) Rank(a netip.Addr) (shared, first bool) {
	// longest returns the route to the most specific network that contains a.
	longest := func(routes []meshtypes.Route) (r meshtypes.Route, ok bool) {
		for _, other := range routes {
			inNetwork := other.Prefix.Contains(a) && !other.Prefix.IsSingleIP()
			longer := !ok || other.Prefix.Bits() > r.Prefix.Bits()
			if inNetwork && longer {
				r = other
				ok = true
			}
		}
		return r, ok
	}
	mine, announced := longest(s.cfg.Publisher.EffectiveRoutes())
	if !announced {
		return false, false
	}
	first = true
	for _, r := range s.others() {
		theirs, ok := longest(r.Routes)
		if !ok {
			continue
		}
		shared = true
		theirLead := cmp.Or(
			cmp.Compare(theirs.Prefix.Bits(), mine.Prefix.Bits()), // the longer prefix wins
			cmp.Compare(mine.Priority, theirs.Priority),           // then the lower priority value
			s.cfg.Self.ID.Compare(r.ID),                           // then the lower ID
		)
		if theirLead > 0 {
			first = false
		}
	}
	return shared, first
}

// others returns the valid records of the other gateways of this site.
func (s *Site) others() []*record.Record {
	own := s.cfg.Self.Chain()
	return slices.DeleteFunc(s.cfg.Registry.All(), func(r *record.Record) bool {
		return r.ID == s.cfg.Self.ID || site.Of(r.Chain) != site.Of(own) || !s.cfg.Registry.IsMember(r)
	})
}

// candidate is a gateway of this site that announces a prefix.
// It could become the active gateway for that prefix.
type candidate struct {
	name     string
	id       trust.GatewayID
	priority uint16
}

// compare is negative if c is preferred: the lower priority value wins, then the lower ID.
func (c candidate) compare(other candidate) int {
	return cmp.Or(cmp.Compare(c.priority, other.priority), c.id.Compare(other.id))
}

// candidates maps each prefix that this gateway announces to the live gateways that could take it over, best first.
func (s *Site) candidates() map[netip.Prefix][]candidate {
	out := make(map[netip.Prefix][]candidate)
	for _, route := range s.cfg.Publisher.Routes() {
		out[route.Prefix] = nil // A prefix without a standby has a key too.
	}
	for _, r := range s.others() {
		if !s.cfg.Peers.Alive(r.ID) {
			continue
		}
		for _, route := range r.Routes {
			if list, shared := out[route.Prefix]; shared {
				out[route.Prefix] = append(list, candidate{r.Chain.Certificate.Gateway, r.ID, route.Priority})
			}
		}
	}
	for _, list := range out {
		slices.SortFunc(list, candidate.compare)
	}
	return out
}

// livePeers returns the peers that answer probes, sorted. It leaves out an identity that was rotated or replaced, which
// may still answer but has no record.
func (s *Site) livePeers() (ids []trust.GatewayID) {
	for id, alive := range s.cfg.Peers.All() {
		if _, current := s.cfg.Registry.Get(id); alive && current {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, trust.GatewayID.Compare)
	return ids
}
