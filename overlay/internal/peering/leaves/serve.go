package leaves

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	// watchHold is how long a watch request waits at most: less than the idle timeout of its connection, and than recentFor.
	watchHold = 40 * time.Second
	// maxCallers bounds the calls that wait for one leaf. Their records fit into a response.
	maxCallers = 64
	// floodRate is how many records a second a gateway sends to all others: half of what package gossip accepts from one
	// peer. Anti-entropy delivers the rest.
	floodRate = 25
	// directoryInterval is the mean time between two exchanges of the directory.
	directoryInterval = 10 * time.Second
)

var (
	errNotServed = errors.New("this member serves no leaves, or not those of that organisation")
	errLimited   = errors.New("too many lookups")
)

// newConnectLimit returns the limit for the lookups of one leaf, or of all other members together.
func newConnectLimit() *rate.Limiter { return rate.NewLimiter(50, 200) }

// call is a caller of which an attached leaf has not heard yet.
type call struct {
	caller  trust.GatewayID
	version uint64
}

func (se *session) wake() {
	if se.watch != nil {
		close(se.watch)
		se.watch = nil
	}
}

// client returns the sender of a request if this gateway serves it.
func (s *Service) client(from trust.GatewayID, mustBeLeaf bool) (*record.Record, error) {
	r, ok := s.member(from)
	if !s.serves || !ok || !s.cfg.Registry.SameOrganisation(r) || mustBeLeaf && !r.Leaf() {
		s.cfg.Report.Count("api.refused")
		return nil, errNotServed
	}
	return r, nil
}

// HandleRegister answers peerapi.OpRegister.
func (s *Service) HandleRegister(_ context.Context, from trust.GatewayID, req peerapi.Request, _ *peerapi.Response) error {
	_, err := s.client(from, true)
	if err == nil {
		_, err = s.cfg.Registry.Offer(req.Object, peers.FromIntroduction)
	}
	return err
}

// HandleWatch answers peerapi.OpWatch when there is a call for the leaf, a revocation or an ACL, or after watchHold.
func (s *Service) HandleWatch(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	if _, err := s.client(from, true); err != nil {
		return err
	}
	woken := make(chan struct{})
	if !s.update(from, func(se *session, now time.Time) {
		se.wake()
		se.kept, se.watch = now, woken
		se.calls = slices.DeleteFunc(se.calls, func(c call) bool { return c.version <= req.Since })
		if len(se.calls) > 0 || req.Since < s.urgent || req.Since > s.version {
			se.wake()
		}
	}) {
		return errNotServed
	}
	select {
	case <-ctx.Done():
	case <-woken:
	case <-time.After(watchHold):
	}
	var calls []call
	s.update(from, func(se *session, _ time.Time) {
		calls = slices.Clone(se.calls)
		resp.Version = s.version
		if req.Since < s.sitesChanged {
			resp.Sites = s.sites
		}
	})
	for _, c := range calls {
		if r, ok := s.member(c.caller); ok {
			resp.Records = append(resp.Records, r.Raw)
		}
	}
	resp.Object = s.cfg.AntiEntropy.Summary()
	return nil
}

// RevocationsAdded ends the watch requests of all attached leaves.
func (s *Service) RevocationsAdded() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wakeAllLocked()
	s.due.Fire()
}

func (s *Service) wakeAllLocked() {
	s.version++
	s.urgent = s.version
	for _, se := range s.sessions {
		se.wake()
	}
}

// GatewayAccepted ends them if a record shows that an issuer or this gateway has a new ACL or signer list.
func (s *Service) GatewayAccepted(r *record.Record) {
	own, issues := r.ID == s.cfg.Self.ID, s.cfg.Registry.IsOwnIssuer(r)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case own && (r.Policy != s.ownACL || r.Signers != s.ownSigners):
		s.ownACL = r.Policy
		s.ownSigners = r.Signers
	case issues && r.Policy.After(s.newestACL):
		s.newestACL = r.Policy
	default:
		return
	}
	s.wakeAllLocked()
}

// HandleConnect answers peerapi.OpConnect.
func (s *Service) HandleConnect(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	caller, err := s.client(from, false)
	if err != nil {
		return err
	}
	limit := s.connects
	if s.update(from, func(se *session, _ time.Time) { limit = se.connects }); !limit.Allow() {
		s.cfg.Report.Count("api.limited")
		return errLimited
	}
	found, lead := s.callMembers(caller, target{req.Host, req.Hosts[:min(len(req.Hosts), peerapi.MaxHosts)]})
	for _, r := range found {
		resp.Records = append(resp.Records, r.Raw)
	}
	// A call to a leaf has one hop more than this response. Both ends are to send their first probe at the same time,
	// as in libp2p's DCUtR: an earlier probe is dropped.
	loop.Sleep(ctx, lead)
	return nil
}

// callMembers tells the members for a host that a caller wants a session. It returns them, and the delay to the nearest
// home gateway.
func (s *Service) callMembers(caller *record.Record, t target) (found []*record.Record, lead time.Duration) {
	registry, matches := s.cfg.Registry, s.matcher(t)
	other := func(r *record.Record) bool { return r.ID != caller.ID && matches(r) }
	found = slices.DeleteFunc(registry.Directory().Leaves(t.host), func(r *record.Record) bool { return !other(r) })
	if caller.Leaf() {
		found = append(found, registry.Find(func(r *record.Record) bool { return !r.Leaf() && other(r) })...)
	}
	if own := s.cfg.Publisher.Own(); caller.Leaf() && matches(own) {
		s.deliver(caller.ID, own.ID)
	}
	found = s.choose(s.preferOwn(found, caller.Chain.Delegation), t)
	lead = math.MaxInt64
	for _, r := range found {
		through := r.Homes
		if !r.Leaf() {
			through = []trust.GatewayID{r.ID}
		}
		for _, id := range through {
			gateway, ok := s.member(id)
			switch p, _ := s.cfg.Prober.Path(id); {
			case id == s.cfg.Self.ID:
				lead = 0
				s.deliver(caller.ID, r.ID)
			case ok && p.Alive && gateway.Capabilities&record.KnowsLeaves != 0:
				if r.Leaf() {
					lead = min(lead, p.RTT/2)
				}
				s.send(id, caller.Raw) // the directory there may not have it yet
				s.signal(id, signalCall, caller.ID, r.ID)
			}
		}
	}
	if lead > peerapi.Timeout/2 {
		lead = 0
	}
	return found, lead
}

// deliver passes a call to its target: this gateway, or a leaf that is attached here.
func (s *Service) deliver(caller, callee trust.GatewayID) {
	if callee == s.cfg.Self.ID {
		s.answer(caller)
		return
	}
	queued := false
	s.update(callee, func(se *session, _ time.Time) {
		se.calls = slices.DeleteFunc(se.calls, func(c call) bool { return c.caller == caller })
		if queued = len(se.calls) < maxCallers; queued {
			s.version++
			se.calls = append(se.calls, call{caller, s.version})
			se.wake()
		}
	})
	if !queued {
		s.cfg.Report.Count("leaf.call-lost") // the caller repeats it
	}
}

// answer opens a session with a caller, and probes it at once: the probes of both sides open their NATs.
func (s *Service) answer(caller trust.GatewayID) {
	if s.open(caller, (*session).called) == nil {
		s.cfg.Prober.ProbeAll(caller)
	}
}

// LeafAccepted updates the session with a leaf. The first home gateway of the leaf sends the record to the others.
func (s *Service) LeafAccepted(r *record.Record) {
	s.switching.Lock()
	if current, ok := s.cfg.Registry.Directory().Get(r.ID); ok && s.IsPeer(r) {
		if s.cfg.Registry.Activate(current); current.Left {
			s.closeLocked(r.ID)
		}
	}
	s.switching.Unlock()
	if !s.serves {
		return
	}
	if own := s.cfg.Publisher.Own(); own != nil && !hasLeaves(own) {
		s.cfg.Publisher.Trigger()
	}
	if len(r.Homes) > 0 && r.Homes[0] == s.cfg.Self.ID && s.floods.Allow() {
		for _, gateway := range s.cfg.Registry.Find((*record.Record).Serves) {
			s.send(gateway.ID, r.Raw)
		}
	}
}

// ServeDirectory answers an exchange of the directory, between gateways that serve leaves. The caller closes conn.
func (s *Service) ServeDirectory(peer trust.GatewayID, conn net.Conn) {
	if r, ok := s.member(peer); !s.serves || !ok || !r.Serves() {
		s.cfg.Report.Count("leaf.directory-refused")
		return
	}
	s.cfg.Directory.Serve(peer, conn)
}

// PeerRemoved drops the state of a member that is no longer a peer.
func (s *Service) PeerRemoved(id trust.GatewayID) { s.cfg.Directory.Forget(id) }

// runDirectory opens exchanges of the directory. A mesh without leaves has none.
func (s *Service) runDirectory(ctx context.Context) {
	for {
		pause := loop.Coarse(directoryInterval/2 + rand.N(directoryInterval))
		if s.cfg.Registry.Directory().Len() == 0 {
			pause = loop.Aligned(directoryInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-s.unsynced:
		case <-time.After(pause):
		}
		s.listSites()
		empty := s.cfg.Registry.Directory().Len() == 0
		if empty && hasLeaves(s.cfg.Publisher.Own()) {
			s.cfg.Publisher.Trigger()
		}
		partners := s.cfg.Registry.Find(func(r *record.Record) bool { return r.Serves() && (!empty || hasLeaves(r)) })
		for _, r := range peers.Sample(slices.DeleteFunc(partners, func(r *record.Record) bool { return !s.cfg.Peers.Alive(r.ID) }), 1) {
			err := s.cfg.Directory.Sync(ctx, r.ID)
			if err != nil && ctx.Err() == nil {
				s.cfg.Report.Count("entropy.failed")
			}
			s.mu.Lock()
			s.hasDirectory = s.hasDirectory || err == nil
			s.mu.Unlock()
		}
	}
}
