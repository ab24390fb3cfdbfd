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

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	// StaleAfter is how long a leaf that reaches no home gateway keeps its sessions. That covers a restart of all
	// gateways, and bounds how late a revocation or an ACL can take effect there.
	StaleAfter = 5 * time.Minute

	wantedHomes = 2
	// attachTimeout is how long a gateway has to answer probes.
	attachTimeout = 5 * time.Second
	// seedsAfter is how long a leaf that starts tries the gateways of its records before it tries the seeds too.
	seedsAfter = 1500 * time.Millisecond
	// A gateway that has failed is tried again after a pause that doubles up to longestRetry, and before those that rank
	// lower after failureMemory.
	longestRetry  = 16 * time.Second
	failureMemory = 10 * time.Minute
)

var errSilent = errors.New("it does not answer")

// candidate is a gateway to which this leaf is or was attached, or has tried to attach.
type candidate struct {
	detach   context.CancelFunc // nil unless a loop has it
	failures int
	failed   time.Time
}

// Homes returns the gateways to which this leaf is attached.
func (s *Service) Homes() []trust.GatewayID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.homes)
}

// Attached is introduce.Config.Attached.
func (s *Service) Attached() bool {
	return s.leaf && (len(s.Homes()) > 0 || time.Since(s.started) < seedsAfter)
}

// cutOff reports whether this is a leaf whose records and revocations may be out of date, as after its start.
func (s *Service) cutOff() bool {
	if !s.leaf {
		return false
	}
	now := s.cfg.Self.Now().Round(0) // the monotonic clock stops in a suspend
	s.mu.Lock()
	defer s.mu.Unlock()
	return now.Sub(s.current).Abs() > StaleAfter
}

// afterOutage reports whether this leaf has lately been without a home gateway. The other leaves may have been too, and
// a gateway that has restarted knows only those that have attached again.
func (s *Service) afterOutage() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.leaf && len(s.homes) == 0 || time.Since(s.reattached) < 2*longestRetry
}

// checkLeaf warns of a leaf without a home gateway, and removes a peer whose record arrived while its session was closed.
func (s *Service) checkLeaf() {
	switch {
	case len(s.Homes()) > 0 || time.Since(s.started) < 2*attachTimeout:
		s.cfg.Report.Warn("leaf", "")
	case s.cutOff():
		s.cfg.Report.WarnIf("leaf", "all sessions with other members are closed", errCutOff)
	default:
		s.cfg.Report.WarnIf("leaf", "no new session can be opened, and the others end within "+StaleAfter.String(), errCutOff)
	}
	s.switching.Lock()
	defer s.switching.Unlock()
	for id := range s.cfg.Peers.All() {
		if !s.update(id, func(*session, time.Time) {}) {
			s.closeLocked(id)
		}
	}
}

// runHome keeps this leaf attached to one gateway after another, until ctx ends or the leaf is revoked.
func (s *Service) runHome(ctx context.Context) {
	for ctx.Err() == nil && !s.cfg.Registry.Revoked(s.cfg.Self.Chain()) {
		attachment, detach := context.WithCancel(ctx)
		if r := s.claim(detach); r == nil {
			loop.Sleep(ctx, loop.Coarse(time.Second))
		} else if err := s.attach(attachment, r); ctx.Err() == nil { // the last record of a leaf still names its home gateways
			s.cfg.Report.Log.Debug("not attached to a gateway", "peer", r.Chain.Certificate.Gateway, "err", err)
			s.release(r.ID)
		}
		detach()
	}
}

// answering returns the gateways that could serve this leaf and answer its probes, as a seed does after an introduction.
func (s *Service) answering() []*record.Record {
	return slices.DeleteFunc(s.cfg.Registry.Find(s.isServer), func(r *record.Record) bool { return !s.cfg.Peers.Alive(r.ID) })
}

// hasBetterChoice reports whether a leaf without a home gateway has not tried one that answers.
func (s *Service) hasBetterChoice() bool {
	answering := s.answering()
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.homes) == 0 && slices.ContainsFunc(answering, func(r *record.Record) bool { return s.candidates[r.ID] == nil })
}

// claim returns the preferred gateway among those that have not failed, or else the gateway whose failure is longest ago,
// or nil if no gateway is due. A leaf without a home gateway takes any gateway that answers.
func (s *Service) claim(detach context.CancelFunc) *record.Record {
	all, answering := s.cfg.Registry.HomesFor(s.cfg.Self.Chain()), s.answering()
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.candidates, func(_ trust.GatewayID, c *candidate) bool {
		return c.detach == nil && time.Since(c.failed) > failureMemory
	})
	of := func(r *record.Record) *candidate { return cmp.Or(s.candidates[r.ID], new(candidate)) }
	slices.SortStableFunc(all, func(a, b *record.Record) int { return of(a).failed.Compare(of(b).failed) })
	if len(s.homes) == 0 {
		all = append(answering, all...)
	}
	for _, r := range all {
		if c := of(r); c.detach == nil && time.Since(c.failed) >= min(time.Second/2<<min(c.failures, 8), longestRetry) {
			c.detach, s.candidates[r.ID] = detach, c
			return r
		}
	}
	return nil
}

func (s *Service) release(id trust.GatewayID) {
	s.mu.Lock()
	c := s.candidates[id]
	c.detach, c.failures, c.failed = nil, c.failures+1, time.Now()
	s.homes = slices.DeleteFunc(s.homes, func(home trust.GatewayID) bool { return home == id })
	s.mu.Unlock()
	s.cfg.Publisher.Trigger()
}

// attach reaches a gateway and watches it until that fails.
func (s *Service) attach(ctx context.Context, r *record.Record) error {
	if err := s.open(r.ID, func(se *session, now time.Time) { se.need(now); se.dialled(now) }); err != nil {
		return err
	}
	introducing, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { s.cfg.Introducer.Reach(introducing, r) }) // behind a NAT, the gateway is called through another instead
	s.await(ctx, attachTimeout, func() bool { return s.cfg.Peers.Alive(r.ID) || s.hasBetterChoice() })
	stop()
	if wg.Wait(); !s.cfg.Peers.Alive(r.ID) {
		return errSilent
	}
	for since := uint64(0); ; {
		asking, cancel := context.WithTimeout(ctx, watchHold+2*peerapi.Timeout)
		resp, err := s.cfg.API.Ask(asking, r.ID, peerapi.Request{Op: peerapi.OpWatch, Since: since})
		if cancel(); err != nil {
			return err
		}
		for _, caller := range s.offer(resp.Records, maxCallers) {
			s.answer(caller.ID)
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

// catchUp fetches the records of gateways and the revocations, if the summary of a home gateway differs.
func (s *Service) catchUp(ctx context.Context, home trust.GatewayID, summary []byte) error {
	if bytes.Equal(summary, s.cfg.AntiEntropy.Summary()) {
		return nil
	}
	// One exchange at a time saves the second. A gateway that stalls its own must not delay those of the other.
	for range 10 {
		if s.syncing.TryLock() {
			defer s.syncing.Unlock()
			break
		}
		if !loop.Sleep(ctx, 100*time.Millisecond) || bytes.Equal(summary, s.cfg.AntiEntropy.Summary()) {
			return ctx.Err()
		}
	}
	return s.cfg.AntiEntropy.Sync(ctx, home)
}

// confirm notes that a home gateway has brought this leaf up to date, and reports whether that gateway is new.
func (s *Service) confirm(home trust.GatewayID) bool {
	s.update(home, (*session).keep)
	now := s.cfg.Self.Now().Round(0)
	s.mu.Lock()
	known, first := slices.Contains(s.homes, home), len(s.homes) == 0
	if first && !s.current.IsZero() {
		s.reattached = time.Now()
	}
	if s.current, s.candidates[home].failures = now, 0; !known {
		s.homes = append(s.homes, home)
	}
	s.broadcastLocked()
	s.mu.Unlock()
	if first { // no member can call this leaf until then; the publisher repeats a failure
		_ = s.cfg.Publisher.PublishIfChanged()
	}
	if !known {
		s.cfg.Publisher.Trigger()
	}
	return !known
}

// runRegistration delivers each new record of this leaf to its home gateways.
func (s *Service) runRegistration(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.unregistered:
		}
		homes := s.Homes()
		records := s.cfg.Registry.Find(func(r *record.Record) bool { return slices.Contains(homes, r.ID) })
		request := peerapi.Same(peerapi.Request{Op: peerapi.OpRegister, Object: s.cfg.Publisher.Own().Raw})
		if slices.ContainsFunc(s.cfg.API.AskAll(ctx, 2*peerapi.Timeout, records, request), func(r peerapi.Result) bool { return r.Err != nil }) {
			loop.Sleep(ctx, time.Second)
			s.unregistered.Fire()
		}
	}
}
