// Package overview lets an operator see the findings of all gateways of an organisation from one gateway. A finding is
// the result of a health check: a warning, which means that something is broken, or a note.
//
// Each gateway gossips a record about itself. Of the findings, the record says only whether any is a warning.
// The findings are fetched when an operator looks, so they cost no traffic otherwise.
package overview

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

const (
	// samplePause is the interval at which a gateway samples its own findings. Its record changes only after two successive
	// samples agree.
	samplePause = 5 * time.Second
	// idleSamplePause is the interval for an idle or overloaded gateway. It is long because a sample builds the whole status.
	idleSamplePause = time.Minute
	// answerAge is how long this gateway reuses its own findings, which bounds the work that peers can cause.
	answerAge = time.Second
	// cacheAge is how long Warned reuses the answer of a peer.
	cacheAge = 15 * time.Second

	maxRequests = 32  // concurrent requests to peers
	maxWarned   = 64  // gateways that Warned asks
	maxFindings = 32  // findings of one gateway
	maxText     = 600 // bytes in one text of a finding
)

// unannounced are the checks that do not count for HasWarnings. Many gateways report most of them at once about another
// gateway, so one failure would set the flag of all those gateways. A new record of each overloaded gateway would add to the load.
var unannounced = []check.Check{check.PeerDown, check.PeerStopped, check.SilentGateways, check.RouteConflict, check.Fork, check.Overloaded}

// Config has the dependencies of a Service.
type Config struct {
	Self     trust.GatewayID
	Report   *telemetry.Reporter
	Activity *loop.Activity
	Registry peers.Reader
	Peers    *peers.Table
	API      *peerapi.API
	Changed  func() // called when the result of HasWarnings has changed
}

// Gateway is what one gateway has answered.
type Gateway struct {
	Record   *record.Record
	Findings []finding.Finding
	Err      error
	asked    time.Time // when the request was made, for the cache
}

// ErrDown is the Err of a gateway that does not answer probes, or the request for its findings.
var ErrDown = errors.New("it does not answer")

// Service answers requests for this gateway's findings, and asks other gateways for theirs. Safe for concurrent use.
type Service struct {
	cfg       Config
	sourceSet loop.Trigger // fired by SetSource; Run waits for it
	warns     atomic.Bool  // the result of HasWarnings

	reading sync.Mutex               // guards source, own and readAt; held while source runs
	source  func() []finding.Finding // returns this gateway's findings
	own     []finding.Finding        // the last result of source
	readAt  time.Time                // when source was last called

	mu    sync.Mutex                  // guards cache
	cache map[trust.GatewayID]Gateway // the last result of Warned; the map is replaced, never changed
}

// New returns a Service that answers with the findings of cfg.Report.
func New(cfg Config) *Service {
	return &Service{cfg: cfg, sourceSet: loop.NewTrigger(), source: cfg.Report.Findings}
}

// SetSource replaces the source of this gateway's findings, and lets Run begin.
func (s *Service) SetSource(source func() []finding.Finding) {
	s.reading.Lock()
	defer s.reading.Unlock()
	s.source = source
	s.readAt = time.Time{} // discards the cached findings
	s.sourceSet.Fire()
}

// findings returns this gateway's findings, which may be up to answerAge old.
func (s *Service) findings() []finding.Finding {
	s.reading.Lock()
	defer s.reading.Unlock()
	if time.Since(s.readAt) >= answerAge {
		s.own, s.readAt = s.source(), time.Now()
	}
	return s.own
}

// HasWarnings reports whether this gateway's record should have the flag record.HasWarnings.
func (s *Service) HasWarnings() bool { return s.warns.Load() }

// Run samples this gateway's findings and updates HasWarnings, from the first call of SetSource until ctx ends.
// HasWarnings changes only after two successive samples agree, so that a brief warning does not change the record.
func (s *Service) Run(ctx context.Context) error {
	select {
	case <-ctx.Done():
	case <-s.sourceSet:
	}
	var (
		sampled    time.Time         // when the last sample was taken
		reported   []finding.Finding // the findings of the components at that time, which are cheap to read
		lastSample bool              // whether the last sample had warnings
	)
	// Scale adapts the pause to the size of the mesh, and Aligned lets this loop wake up together with other loops.
	for loop.Sleep(ctx, loop.Aligned(s.cfg.Registry.Scale(samplePause))) {
		current := s.cfg.Report.Findings()
		settled := lastSample == s.warns.Load() && slices.Equal(current, reported)
		if time.Since(sampled) < s.sampleAge(settled) {
			continue
		}
		sampled = time.Now()
		reported = current
		isAnnounced := func(f finding.Finding) bool { return !f.Note && !slices.Contains(unannounced, f.Check) }
		warns := slices.ContainsFunc(s.findings(), isAnnounced)
		if warns == lastSample { // two successive samples agree
			if before := s.warns.Swap(warns); before != warns {
				s.cfg.Changed()
			}
		}
		lastSample = warns
	}
	return nil
}

// sampleAge returns for how long a sample counts. settled says that no change of the flag is pending, and that the findings
// which the components report themselves have not changed.
func (s *Service) sampleAge(settled bool) time.Duration {
	_, idle := s.cfg.Activity.Idle()
	switch {
	case idle && settled, s.cfg.Activity.Slack() > 0:
		return idleSamplePause
	case settled:
		return s.cfg.Activity.IdlePause() - samplePause // grows with the mesh, as the cost of a sample does
	}
	return 0
}

// HandleFindings answers peerapi.OpFindings, for gateways of this organisation only.
func (s *Service) HandleFindings(_ context.Context, from trust.GatewayID, _ peerapi.Request, resp *peerapi.Response) (err error) {
	if r, ok := s.cfg.Registry.Get(from); !ok || !s.cfg.Registry.SameOrganisation(r) {
		s.cfg.Report.Count("api.refused")
		return errors.New("findings are shared only within an organisation")
	}
	resp.Object, err = json.Marshal(bounded(s.findings()))
	return err
}

// bounded returns up to maxFindings findings, warnings before notes, with short and printable texts. It leaves out the
// commands, because an operator must not paste what another machine has written.
func bounded(all []finding.Finding) (out []finding.Finding) {
	clean := func(text string) string {
		return strings.Map(func(r rune) rune {
			if !unicode.IsPrint(r) {
				return '?'
			}
			return r
		}, text[:min(len(text), maxText)])
	}
	for _, notes := range []bool{false, true} {
		for _, f := range all {
			if f.Note == notes && len(out) < maxFindings {
				out = append(out, finding.Finding{Check: f.Check, Note: f.Note, Cause: clean(f.Cause), Fix: clean(f.Fix)})
			}
		}
	}
	return out
}

// members returns the gateways of this organisation, ordered by site and name. It leaves out ephemeral gateways, which are
// members only while they run.
func (s *Service) members() []*record.Record {
	return slices.DeleteFunc(s.cfg.Registry.Members(), func(r *record.Record) bool {
		return r.Chain.Certificate.Ephemeral || !s.cfg.Registry.SameOrganisation(r)
	})
}

// All asks every permanent member of this organisation, including this gateway.
func (s *Service) All(ctx context.Context) []Gateway { return s.ask(ctx, s.members(), nil) }

// Warned asks the peers that are up and whose records say that they have warnings. It reuses an answer for cacheAge.
func (s *Service) Warned(ctx context.Context) []Gateway {
	records := slices.DeleteFunc(s.members(), func(r *record.Record) bool {
		return r.Capabilities&record.HasWarnings == 0 || !s.cfg.Peers.Alive(r.ID)
	})
	s.mu.Lock()
	cache := s.cache
	s.mu.Unlock()
	out := s.ask(ctx, records[:min(len(records), maxWarned)], cache)
	cache = make(map[trust.GatewayID]Gateway)
	for _, g := range out {
		cache[g.Record.ID] = g
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cache = cache
	return out
}

// ask returns the findings of each gateway in records. It reuses answers in cache that are younger than cacheAge, and asks
// the other peers concurrently. cache may be nil.
func (s *Service) ask(ctx context.Context, records []*record.Record, cache map[trust.GatewayID]Gateway) []Gateway {
	out := make([]Gateway, len(records))
	var group errgroup.Group
	group.SetLimit(maxRequests)
	for i, r := range records {
		out[i] = Gateway{Record: r, asked: time.Now()}
		switch g := &out[i]; {
		case r.ID == s.cfg.Self:
			g.Findings = bounded(s.findings())
		case !s.cfg.Peers.Alive(r.ID):
			g.Err = ErrDown
		case time.Since(cache[r.ID].asked) < cacheAge:
			*g = cache[r.ID]
		default:
			group.Go(func() error {
				g.Findings, g.Err = s.fetch(ctx, r.ID)
				return nil
			})
		}
	}
	_ = group.Wait() // each Gateway has its error
	return out
}

// fetch asks one peer for its findings. A failed request returns ErrDown, unless the peer does not know the request or ctx
// has ended.
func (s *Service) fetch(ctx context.Context, id trust.GatewayID) ([]finding.Finding, error) {
	asking, cancel := context.WithTimeout(ctx, 2*peerapi.Timeout)
	defer cancel()
	resp, err := s.cfg.API.Ask(asking, id, peerapi.Request{Op: peerapi.OpFindings})
	if err != nil && !peerapi.IsUnknownOp(err) && ctx.Err() == nil {
		s.cfg.Report.Log.Debug("peer has not sent its findings", "peer", s.cfg.Registry.NameOf(id), "err", err)
		err = ErrDown
	}
	if err != nil {
		return nil, err
	}
	var found []finding.Finding
	err = json.Unmarshal(resp.Object, &found)
	return bounded(found), err
}
