package leaves

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	// MaxSessions bounds the sessions of a gateway with leaves, and those of a leaf.
	MaxSessions = 4096
	// IdleAfter is how long a session lasts that neither side needs: WireGuard's Reject-After-Time (WireGuard paper,
	// section 6.1), after which the next packet needs a handshake anyway.
	IdleAfter = 180 * time.Second

	// keepEvery is the pause between two signals that this side needs a session. A need is recent for recentFor, which is
	// longer than the pause between two reported packets.
	keepEvery = 30 * time.Second
	recentFor = 45 * time.Second
	// The backoff between calls to a needed peer that does not answer.
	firstRecall, lastRecall = time.Second, 8 * time.Second
	// relayAfter is how long a new session tries direct paths alone, and wantedRelays how many relays it then gets.
	relayAfter   = 750 * time.Millisecond
	wantedRelays = 2
	// maxCalls bounds the calls and lookups that run in the background.
	maxCalls = 16
)

var (
	errNoMember = errors.New("it is not a member of the mesh")
	errTooOld   = errors.New("that gateway runs an earlier release, which does not accept leaves; fix: upgrade it")
	errCutOff   = errors.New("this leaf reaches no gateway that serves leaves, and so learns neither of members nor of revocations")
	errOutage   = errors.New("the home gateways of this leaf were unreachable, and may not know all leaves again yet")
	errFull     = fmt.Errorf("this member has %d sessions of leaves, which is the limit; fix: add gateways or replicas", MaxSessions)
)

// session makes a member a peer while a leaf is at either end.
type session struct {
	opened  time.Time
	used    time.Time // the program had a packet, a dial or a connection for the peer
	needed  time.Time // that, or another session depends on the peer
	kept    time.Time // the peer needed the session
	told    time.Time // the peer was told that this side does
	awaited bool      // a program at either end waits for it
	greeted bool      // this leaf has introduced itself to the gateway

	recall  time.Time // of the next call
	backoff time.Duration

	// Of a leaf at its home gateway.
	watch    chan struct{} // closed to end its waiting watch request; nil: none waits
	calls    []call
	connects *rate.Limiter
}

func (se *session) use(now time.Time)    { se.used, se.needed, se.awaited = now, now, true }
func (se *session) dial(now time.Time)   { se.use(now); se.dialled(now) }
func (se *session) need(now time.Time)   { se.needed, se.awaited = now, true }
func (se *session) keep(now time.Time)   { se.kept = now }
func (se *session) called(now time.Time) { se.kept, se.awaited = now, true }

// IsPeer reports whether a member belongs into the peer table: between gateways always, else during a session.
func (s *Service) IsPeer(r *record.Record) bool {
	return !s.leaf && !r.Leaf() || s.update(r.ID, func(*session, time.Time) {})
}

// Sessions returns the number of sessions.
func (s *Service) Sessions() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.sessions)
}

// update changes a session, and reports whether there is one.
func (s *Service) update(id trust.GatewayID, change func(*session, time.Time)) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	se := s.sessions[id]
	if se != nil {
		change(se, time.Now())
	}
	return se != nil
}

// Used reports a packet to a peer. It does not block.
func (s *Service) Used(id trust.GatewayID) {
	s.update(id, func(se *session, now time.Time) { se.used, se.needed = now, now })
}

// Called reports whether only the peer has asked for a session.
func (s *Service) Called(id trust.GatewayID) (called bool) {
	s.update(id, func(se *session, _ time.Time) { called = se.awaited && se.needed.IsZero() })
	return called
}

// Admit opens a session for a member that has introduced itself, if it takes one.
func (s *Service) Admit(id trust.GatewayID) error {
	if _, leaf := s.cfg.Registry.Directory().Get(id); !leaf && !s.leaf {
		return nil
	}
	return s.open(id, (*session).keep)
}

// Obstacle says why this member can have a session with none of some others, or returns nil. Without arguments it says
// why no lookup is possible.
func (s *Service) Obstacle(members ...*record.Record) (err error) {
	cutOff := s.cutOff()
	if cutOff || s.leaf && s.lookupFailed.Load() {
		err = errCutOff
	} else if len(members) == 0 && s.afterOutage() {
		err = errOutage
	}
	for _, r := range members {
		switch {
		case !s.leaf && !r.Leaf():
			return nil
		case r.Capabilities&record.KnowsLeaves == 0:
			err = errTooOld
		case cutOff && !peers.Relays(r) && !s.isServer(r):
			err = errCutOff
		case !s.IsPeer(r) && s.Sessions() >= MaxSessions:
			err = errFull
		default:
			return nil
		}
	}
	return err
}

// CanConnect reports whether a member is in the mesh, and this member may have a session with it.
func (s *Service) CanConnect(id trust.GatewayID) bool {
	r, ok := s.member(id)
	return ok && s.Obstacle(r) == nil && !s.cfg.Registry.Revoked(s.cfg.Self.Chain())
}

// open opens a session unless there is one, and applies why to it.
func (s *Service) open(id trust.GatewayID, why func(*session, time.Time)) error {
	s.switching.Lock()
	defer s.switching.Unlock()
	r, ok := s.member(id)
	if ok && !s.leaf && !r.Leaf() {
		return nil
	}
	err := errNoMember
	if ok {
		err = s.Obstacle(r)
	}
	if err != nil {
		s.cfg.Report.Count("leaf.session-refused")
		if errors.Is(err, errFull) {
			s.cfg.Report.WarnIf("leaf sessions", "new sessions are refused", err)
		}
		return err
	}
	if s.update(id, why) {
		return nil
	}
	se := &session{opened: time.Now(), told: time.Now(), connects: newConnectLimit()}
	why(se, se.opened)
	s.mu.Lock()
	s.sessions[id] = se
	first := len(s.sessions) == 1
	s.mu.Unlock()
	if r.Leaf() {
		s.cfg.Registry.Activate(r)
	} else {
		s.cfg.Peers.Set(r)
	}
	if first || s.leaf {
		s.due.Fire()
	}
	return nil
}

// close ends a session. The connections to a leaf end with it.
func (s *Service) close(id trust.GatewayID) {
	s.switching.Lock()
	defer s.switching.Unlock()
	s.closeLocked(id)
}

func (s *Service) closeLocked(id trust.GatewayID) {
	s.mu.Lock()
	if se := s.sessions[id]; se != nil {
		se.wake()
	}
	delete(s.sessions, id)
	s.mu.Unlock()
	s.cfg.Registry.Deactivate(id)
	s.cfg.Peers.Remove(id)
}

// PeerAlive reports that a peer started or stopped answering. It returns true if a program waits for that peer.
func (s *Service) PeerAlive(id trust.GatewayID, alive bool) (awaited bool) {
	r, known := s.cfg.Registry.Get(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if alive && known && r.Capabilities&record.HasLeaves != 0 && !s.hasDirectory {
		s.unsynced.Fire()
	}
	se := s.sessions[id]
	if se == nil {
		return false
	}
	if se.recall, se.backoff = (time.Time{}), 0; alive {
		if s.broadcastLocked(); s.leaf {
			s.due.Fire()
		}
		return se.awaited
	}
	if c := s.candidates[id]; c != nil && c.detach != nil {
		c.detach()
	}
	if time.Since(se.needed) < recentFor {
		s.due.Fire()
	}
	return false
}

// runSessions looks after the sessions once a second while there are any, and looks up unrouted destinations.
func (s *Service) runSessions(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	places, unrouted := make(chan struct{}, maxCalls), newConnectLimit()
	background := func(f func()) (started bool) {
		select {
		case places <- struct{}{}:
			running.Go(func() { f(); <-places }) // ends with ctx
			return true
		default:
			s.cfg.Report.Count("leaf.call-limited") // the next packet or pass repeats it
			return false
		}
	}
	var next <-chan time.Time
	var scanned time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case to := <-s.cfg.Unrouted:
			if unrouted.Allow() && s.meshHasLeaves() {
				background(func() { s.Find(ctx, to.String()) })
			}
			continue
		case t := <-s.resamples:
			background(func() { s.connect(ctx, t, (*session).dial, false) })
			continue
		case <-s.due:
		case <-next:
		}
		if time.Since(scanned) >= keepEvery {
			scanned = time.Now()
			s.scanConnections()
		}
		calls, introductions := s.maintain()
		for _, id := range calls {
			if !background(func() { s.connect(ctx, target{host: id.String()}, (*session).dialled, true) }) {
				break // The remaining calls stay due, and come first in the next pass.
			}
			s.update(id, (*session).dialled)
		}
		for _, id := range introductions {
			background(func() { s.introduce(ctx, id) })
		}
		if next = nil; s.leaf || s.Sessions() > 0 {
			next = time.After(loop.Coarse(time.Second))
		}
	}
}

// introduce sends a gateway any request, whose connection begins with an introduction. Only that shows the gateway the
// address of a leaf behind a symmetric NAT. Package introduce repairs a failure some seconds later.
func (s *Service) introduce(ctx context.Context, id trust.GatewayID) {
	ctx, cancel := context.WithTimeout(ctx, 2*peerapi.Timeout)
	defer cancel()
	_, _ = s.cfg.API.Ask(ctx, id, peerapi.Request{Op: peerapi.OpTime})
}

// scanConnections counts a connected socket as use, so that either end can send at any time.
func (s *Service) scanConnections() {
	remotes := s.cfg.Listener.Remotes()
	slices.SortFunc(remotes, netip.Addr.Compare)
	for _, addr := range slices.Compact(remotes) {
		for _, r := range s.cfg.Registry.Find(func(r *record.Record) bool { return r.HasAddress(addr) }) {
			if !s.update(r.ID, (*session).use) && s.leaf && s.valid(r) && s.Obstacle(r) == nil {
				_ = s.open(r.ID, (*session).use) // counted
			}
		}
	}
}

// maintain is one pass over the sessions. It returns the peers to call, beginning with the call that has been due for
// longest, and the gateways to send an introduction.
func (s *Service) maintain() (calls, introductions []trust.GatewayID) {
	s.mu.Lock()
	ids := slices.SortedFunc(maps.Keys(s.sessions), trust.GatewayID.Compare)
	s.mu.Unlock()
	if len(ids) < MaxSessions*4/5 {
		s.cfg.Report.Warn("leaf sessions", "")
	}
	if s.leaf {
		s.checkLeaf()
	}
	revoked := s.cfg.Registry.Revoked(s.cfg.Self.Chain())
	due := make(map[trust.GatewayID]time.Time)
	for _, id := range ids {
		var se session
		var now time.Time
		if !s.update(id, func(current *session, at time.Time) { se, now = *current, at }) {
			continue
		}
		r, ok := s.member(id)
		if !ok || revoked || s.Obstacle(r) != nil || now.Sub(se.needed) > IdleAfter && now.Sub(se.kept) > IdleAfter {
			s.signal(id, signalClose)
			s.close(id)
			continue
		}
		needed, alive := now.Sub(se.needed) < recentFor, s.cfg.Peers.Alive(id)
		if needed && alive && now.Sub(se.told) >= keepEvery {
			s.signal(id, signalKeep)
			s.update(id, func(se *session, now time.Time) { se.told = now })
		}
		outdated := r.Leaf() && !s.serves && s.cfg.Self.Now().After(r.Chain.Certificate.NotAfter) // its renewal did not arrive
		if (needed && !alive || outdated) && !now.Before(se.recall) {
			due[id] = se.recall
			calls = append(calls, id)
		}
		if s.leaf && !r.Leaf() && alive && !se.greeted {
			s.update(id, func(se *session, _ time.Time) { se.greeted = true })
			introductions = append(introductions, id)
		}
		if s.leaf && now.Sub(se.used) < recentFor {
			s.needSite(r)
		}
		p, _ := s.cfg.Prober.Path(id)
		if indirect := alive && !p.Relay.IsZero() || !alive && (needed || now.Sub(se.kept) < recentFor); s.leaf && indirect && now.Sub(se.opened) >= relayAfter {
			s.needRelays(r, p.Relay)
		}
	}
	slices.SortStableFunc(calls, func(a, b trust.GatewayID) int { return due[a].Compare(due[b]) })
	return calls, introductions
}

// dialled notes a call to the peer, and postpones the next one.
func (se *session) dialled(now time.Time) {
	if !now.Before(se.recall) {
		se.backoff = min(max(firstRecall, 2*se.backoff), lastRecall)
		se.recall = now.Add(se.backoff)
	}
}

// needSite opens sessions with the other gateways of a LAN: a standby may take over, and replies may leave through any.
func (s *Service) needSite(r *record.Record) {
	if placement := site.PlacementOf(r); len(r.Routes) > 0 && !placement.Standalone {
		s.needAll(s.cfg.Registry.Find(func(other *record.Record) bool {
			return other.ID != r.ID && placement.SharesLAN(site.PlacementOf(other))
		}), maxTargets)
	}
}

// needRelays opens sessions with the relay that carries a path, and with those that the peer chooses too.
func (s *Service) needRelays(r *record.Record, inUse trust.GatewayID) {
	s.update(inUse, (*session).need)
	if peers.Relays(r) { // a relay is reached directly or over TLS
		return
	}
	var pair trust.GatewayID
	subtle.XORBytes(pair[:], r.ID[:], s.cfg.Self.ID[:])
	s.needAll(peers.Rendezvous(s.cfg.Registry.Find(peers.Relays), pair[:]), wantedRelays)
}

// needAll opens sessions with the first n gateways that allow one.
func (s *Service) needAll(gateways []*record.Record, n int) {
	for _, r := range gateways {
		if n > 0 && s.valid(r) && s.Obstacle(r) == nil && s.open(r.ID, (*session).need) == nil {
			n--
		}
	}
}

// RecordPublished sends this member's new record to the peers that gossip does not reach.
func (s *Service) RecordPublished(r *record.Record) {
	s.GatewayAccepted(r)
	s.unregistered.Fire()
	s.mu.Lock()
	ids := slices.DeleteFunc(slices.Collect(maps.Keys(s.sessions)), func(id trust.GatewayID) bool { return slices.Contains(s.homes, id) })
	s.mu.Unlock()
	for _, id := range ids {
		s.send(id, r.Raw)
	}
}
