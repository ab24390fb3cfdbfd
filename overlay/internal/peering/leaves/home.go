package leaves

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// This file is the leaf's side of the attachment. Each of the wantedHomes runHome loops claims a gateway, opens a
// session with that gateway, and sends one watch request (a long poll) after another. A response has the members that
// call this leaf, and a summary of the gateway's records and revocations. serve.go is the gateway's side.

const (
	// StaleAfter is how long a leaf that reaches no home gateway keeps its sessions. That covers a restart of all
	// gateways, and bounds how late a revocation or an ACL can take effect at the leaf.
	StaleAfter = 5 * time.Minute

	wantedHomes = 2
	// attachTimeout is how long a gateway has to answer probes.
	attachTimeout = 5 * time.Second
	// seedsAfter is how long a leaf that starts tries the gateways of its records before it tries the seeds too.
	seedsAfter = 1500 * time.Millisecond
	// A gateway that has failed is tried again after a pause that doubles up to longestRetry. The failure is forgotten
	// after failureMemory, and the gateway then regains its rank among the other gateways.
	longestRetry  = 16 * time.Second
	failureMemory = 10 * time.Minute
)

var errSilent = errors.New("it does not answer")

// candidate is a gateway to which this leaf is or was attached, or has tried to attach.
type candidate struct {
	detach      context.CancelFunc // ends the attachment; nil unless a runHome loop has claimed the gateway
	failures    int                // failures since the gateway last brought this leaf up to date
	lastFailure time.Time          // time of the last failure
}

// retryPause returns how long after its last failure the gateway may be tried again.
func (c *candidate) retryPause() time.Duration {
	doublings := min(c.failures, 8) // The limit keeps the shift from overflowing.
	return min((time.Second/2)<<doublings, longestRetry)
}

// Homes returns the gateways to which this leaf is attached.
func (s *Service) Homes() []trust.GatewayID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.homes)
}

// Attached reports whether this member is a leaf that need not contact its seeds. That is so while the leaf has a home
// gateway, and for seedsAfter from the start. Attached implements introduce.Config.HasHomeGateway.
func (s *Service) Attached() bool {
	return s.leaf && (len(s.Homes()) > 0 || time.Since(s.started) < seedsAfter)
}

// cutOff reports whether this member is a leaf whose records and revocations may be out of date, because no home gateway
// has confirmed them within StaleAfter. A leaf that has just started is cut off until it has its first home gateway.
func (s *Service) cutOff() bool {
	if !s.leaf {
		return false
	}
	now := s.cfg.Self.Now().Round(0) // Round selects the wall clock, because the monotonic clock stops in a suspend.
	s.mu.Lock()
	defer s.mu.Unlock()
	return now.Sub(s.lastConfirmed).Abs() > StaleAfter
}

// afterOutage reports whether this leaf has no home gateway, or has lately had none. Other leaves may have lost their
// home gateways too, and a gateway that has restarted knows only the leaves that have attached again.
func (s *Service) afterOutage() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	detached := s.leaf && len(s.homes) == 0
	return detached || time.Since(s.reattached) < 2*longestRetry
}

// checkLeaf sets or clears the warning that this leaf has no home gateway. checkLeaf also removes each peer that has no
// session. Such a peer remains if its record arrived while its session was being closed.
func (s *Service) checkLeaf() {
	switch {
	case len(s.Homes()) > 0 || time.Since(s.started) < 2*attachTimeout: // A leaf that has just started gets time to attach.
		s.cfg.Report.Warn(check.Leaf, "")
	case s.cutOff():
		s.cfg.Report.WarnIf(check.Leaf, "all sessions with other members are closed", errCutOff)
	default:
		s.cfg.Report.WarnIf(check.Leaf, "no new session can be opened, and the others end within "+StaleAfter.String(), errCutOff)
	}
	s.switchMu.Lock()
	defer s.switchMu.Unlock()
	for id := range s.cfg.Peers.All() {
		if !s.hasSession(id) {
			s.closeLocked(id)
		}
	}
}

// runHome keeps this leaf attached to one gateway after another, until ctx ends or the leaf is revoked.
func (s *Service) runHome(ctx context.Context) {
	for ctx.Err() == nil && !s.cfg.Revocations.Revoked(s.cfg.Self.Chain()) {
		attachment, detach := context.WithCancel(ctx)
		if r := s.claim(detach); r == nil {
			loop.Sleep(ctx, loop.Coarse(time.Second))
		} else {
			err := s.attach(attachment, r)
			if ctx.Err() == nil { // A leaf that stops keeps its home gateways, so that its last record still names them.
				s.cfg.Report.Log.Debug("not attached to a gateway", "peer", r.Chain.Certificate.Gateway, "err", err)
				s.release(r.ID)
			}
		}
		detach()
	}
}

// answering returns the gateways that could serve this leaf and answer its probes, as a seed does after an introduction.
func (s *Service) answering() []*record.Record {
	return slices.DeleteFunc(s.cfg.Registry.Find(s.isServer), func(r *record.Record) bool { return !s.cfg.Peers.Alive(r.ID) })
}

// hasBetterChoice reports whether this leaf has no home gateway, while a gateway that the leaf has not tried answers probes.
// attach then stops waiting for a silent gateway.
func (s *Service) hasBetterChoice() bool {
	answering := s.answering()
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.homes) == 0 && slices.ContainsFunc(answering, func(r *record.Record) bool { return s.candidates[r.ID] == nil })
}

// claim reserves a gateway for the calling runHome loop, and returns its record, or nil if no gateway is due. detach
// must end the attachment to that gateway.
//
// Gateways that have not failed come first, in the order of Registry.HomesFor, and then the gateway whose failure is
// longest ago. A leaf without a home gateway prefers any gateway that already answers probes.
func (s *Service) claim(detach context.CancelFunc) *record.Record {
	all := s.cfg.Registry.HomesFor(s.cfg.Self.Chain())
	answering := s.answering()
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.candidates, func(_ trust.GatewayID, c *candidate) bool {
		return c.detach == nil && time.Since(c.lastFailure) > failureMemory
	})
	// A gateway that has not failed has the zero lastFailure, so the stable sort puts it first and keeps the order of HomesFor.
	candidateOf := func(r *record.Record) *candidate { return cmp.Or(s.candidates[r.ID], new(candidate)) }
	slices.SortStableFunc(all, func(a, b *record.Record) int { return candidateOf(a).lastFailure.Compare(candidateOf(b).lastFailure) })
	if len(s.homes) == 0 {
		all = append(answering, all...)
	}
	for _, r := range all {
		if c := candidateOf(r); c.detach == nil && time.Since(c.lastFailure) >= c.retryPause() {
			c.detach = detach
			s.candidates[r.ID] = c
			return r
		}
	}
	return nil
}

// release undoes claim after an attachment has failed. The next record of this leaf leaves the gateway out.
func (s *Service) release(id trust.GatewayID) {
	s.mu.Lock()
	c := s.candidates[id]
	c.detach = nil
	c.failures++
	c.lastFailure = time.Now()
	s.homes = slices.DeleteFunc(s.homes, func(home trust.GatewayID) bool { return home == id })
	s.mu.Unlock()
	s.cfg.Publisher.Trigger()
}

// attach opens a session with a gateway, waits until the gateway answers probes, and then watches the gateway. attach
// returns when any step fails.
func (s *Service) attach(ctx context.Context, r *record.Record) error {
	// recordCall starts the backoff, so that maintain does not call the gateway while the introduction has just begun.
	if err := s.open(r.ID, func(se *session, now time.Time) { se.markNeeded(now); se.recordCall(now) }); err != nil {
		return err
	}
	introducing, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	// An introduction does not reach a gateway behind a NAT. That gateway is called through another gateway instead.
	wg.Go(func() { s.cfg.Introducer.Reach(introducing, r) })
	s.await(ctx, attachTimeout, func() bool { return s.cfg.Peers.Alive(r.ID) || s.hasBetterChoice() })
	stop()
	wg.Wait()
	if !s.cfg.Peers.Alive(r.ID) {
		return errSilent
	}
	return s.watchHome(ctx, r)
}

// watchHome sends a gateway one watch request after another and acts on each response, until a request or an update
// fails. The first response makes the gateway a home gateway.
func (s *Service) watchHome(ctx context.Context, r *record.Record) error {
	for since := uint64(0); ; {
		asking, cancel := context.WithTimeout(ctx, s.cfg.API.TimeoutFor(watchHold+2*peerapi.Timeout, r.ID))
		resp, err := s.cfg.API.Ask(asking, r.ID, peerapi.Request{Op: peerapi.OpWatch, Since: since})
		cancel()
		if err != nil {
			return err
		}
		// The response has the records of the members that call this leaf, and the gateway's summary in Object.
		for _, caller := range s.offer(resp.Records, maxCallers) {
			s.answerCall(caller.ID)
		}
		s.learnSites(resp.Sites)
		if err := s.catchUp(ctx, r.ID, resp.Object); err != nil {
			return err
		}
		if s.confirm(r.ID) {
			s.cfg.Listener.HomeAttached()
		}
		since = resp.Version
	}
}

// catchUp fetches the gateways' records and the revocations from a home gateway, unless this leaf has them all.
// summary is the home gateway's hash of that state, which equals the leaf's own hash if nothing differs.
func (s *Service) catchUp(ctx context.Context, home trust.GatewayID, summary []byte) error {
	if bytes.Equal(summary, s.cfg.AntiEntropy.Summary()) {
		return nil
	}
	// Wait for a running exchange with the other home gateway, because that exchange may make this one unnecessary.
	// The wait ends after a second, so that a gateway which stalls its exchange cannot block the other gateway.
	for range 10 {
		if s.syncMu.TryLock() {
			defer s.syncMu.Unlock()
			break
		}
		if !loop.Sleep(ctx, 100*time.Millisecond) || bytes.Equal(summary, s.cfg.AntiEntropy.Summary()) {
			return ctx.Err()
		}
	}
	return s.cfg.AntiEntropy.Sync(ctx, home)
}

// confirm records that a gateway has brought this leaf up to date, and reports whether that gateway is a new home gateway.
func (s *Service) confirm(home trust.GatewayID) bool {
	s.update(home, (*session).markPeerNeeds)
	now := s.cfg.Self.Now().Round(0) // the wall clock; see cutOff
	s.mu.Lock()
	isNew := !slices.Contains(s.homes, home)
	hadNoHome := len(s.homes) == 0
	if hadNoHome && !s.lastConfirmed.IsZero() { // The first attachment of a run ends no outage.
		s.reattached = time.Now()
	}
	s.lastConfirmed = now
	s.candidates[home].failures = 0
	if isNew {
		s.homes = append(s.homes, home)
	}
	s.wakeWaitersLocked()
	s.mu.Unlock()
	if hadNoHome { // No member can call this leaf until its record names a home gateway.
		_ = s.cfg.Publisher.PublishIfChanged() // The publisher retries after a failure.
	}
	if isNew {
		s.cfg.Publisher.Trigger()
	}
	return isNew
}

// runRegistration delivers each new record of this leaf to its home gateways, and retries a second after a failure.
func (s *Service) runRegistration(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.wakeRegistration:
		}
		homes := s.Homes()
		records := s.cfg.Registry.Find(func(r *record.Record) bool { return slices.Contains(homes, r.ID) })
		request := peerapi.Same(peerapi.Request{Op: peerapi.OpRegister, Object: s.cfg.Publisher.Own().Raw})
		results := s.cfg.API.AskAll(ctx, s.cfg.API.TimeoutForAll(2*peerapi.Timeout, records), records, request)
		if slices.ContainsFunc(results, func(r peerapi.Result) bool { return r.Err != nil }) {
			loop.Sleep(ctx, time.Second)
			s.wakeRegistration.Fire()
		}
	}
}
