package acl

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Meter is the policy.Observer of a gateway: it has the hit counters, and logs denials. Safe for concurrent use.
type Meter struct {
	report *telemetry.Reporter
	limit  *rate.Limiter // limits the log lines about denials
	stale  loop.Trigger  // says that the counters are outdated, and makes RunCounters read them from the packet filter

	mu   sync.Mutex // guards hits
	hits map[line]uint64
}

// line is the key of a hit counter. All rules from one line of an ACL share a counter, which survives changes to other lines.
type line struct {
	number int
	text   string
}

// NewMeter returns a Meter without hits.
func NewMeter(report *telemetry.Reporter) *Meter {
	return &Meter{
		report: report,
		limit:  rate.NewLimiter(policy.DenialsPerSecond, policy.DenialBurst),
		stale:  loop.NewTrigger(),
		hits:   make(map[line]uint64),
	}
}

// Hit adds packets to the counter of the rule that has matched them. It implements policy.Observer.
func (m *Meter) Hit(r policy.Rule, packets uint64) {
	if !r.Allow {
		m.report.Add("acl.denied", packets)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hits[line{r.Line, r.Text}] += packets
	if len(m.hits) > 4*policy.MaxRules {
		m.stale.Fire() // Reading the counters also drops the lines of earlier policies.
	}
}

// Denied logs a denied flow, within a rate limit, and has the counters read again. It implements policy.Observer.
func (m *Meter) Denied(c policy.Flow, r policy.Rule) {
	m.stale.Fire()
	if !m.limit.Allow() {
		return
	}
	rule := r.Text
	if r.Allow { // the rules have changed since the kernel reported the packet
		rule = "unknown"
	} else if r.Line != 0 {
		rule = fmt.Sprintf("line %d: %s", r.Line, r.Text)
	}
	m.report.Log.Info("denied by the acl", "from", c.From, "to", c.To, "protocol", c.Protocol.String(), "port", c.Port, "rule", rule)
}

// retain returns one counter for each line of the given rules, in their order, and deletes all other counters.
func (m *Meter) retain(rules []policy.Rule) (out []meshtypes.RuleHits) {
	m.mu.Lock()
	defer m.mu.Unlock()
	listed := make(map[line]bool)
	for _, r := range rules {
		if l := (line{r.Line, r.Text}); !listed[l] {
			listed[l] = true
			out = append(out, meshtypes.RuleHits{Line: r.Line, Rule: r.Text, Packets: m.hits[l]})
		}
	}
	maps.DeleteFunc(m.hits, func(l line, _ uint64) bool { return !listed[l] })
	return out
}

// Hits returns a counter for each line of the rules that this gateway enforces, in their order.
func (s *Service) Hits() ([]meshtypes.RuleHits, error) {
	err := s.cfg.Host.CountHits() // passes the counters of nftables to Meter.Hit
	return s.cfg.Meter.retain(s.cfg.Policies.Rules()), err
}

const (
	// countPause is how long RunCounters waits after a reported denial. The pause is longer than the gap between two reports,
	// so the counters then include the denials that the kernel has not reported.
	countPause = 2 * time.Second / policy.DenialsPerSecond
	// countShare bounds the CPU time for long policies: the pause is this many times the duration of the last reading.
	countShare = 50
)

// RunCounters keeps the counter of denied packets in the status current, until ctx ends.
func (s *Service) RunCounters(ctx context.Context) error {
	for pause := countPause; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-s.cfg.Meter.stale:
		}
		if !loop.Sleep(ctx, pause) {
			return nil
		}
		began := time.Now()
		if _, err := s.Hits(); err != nil {
			s.cfg.Report.Log.Debug("cannot read the hit counters", "err", err)
		}
		pause = max(countPause, countShare*time.Since(began))
	}
}
