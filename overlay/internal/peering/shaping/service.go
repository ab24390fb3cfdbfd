// Package shaping sets the rate limits of the send queues, and warns of bufferbloat. It probes the delay to the peers
// that get traffic, and gives the results to package autorate. An idle gateway sends no probe and runs no timer.
package shaping

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/autorate"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/egress"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

const (
	// The least time between two probes to a peer is controlInterval while the rate is controlled automatically, and
	// detectInterval while the probes only detect bufferbloat.
	controlInterval = 20 * time.Millisecond
	detectInterval  = 250 * time.Millisecond
	// maxPending is how many probes to a peer may await a reply: the probes of 5 s at controlInterval.
	maxPending = 256
	// idleTime is how long a pathState is kept after the last probe, which is about the end of the path's traffic.
	idleTime = 30 * time.Second
	// warningTime is how long the warning outlasts the bufferbloat, so that an operator who looks later finds it.
	warningTime = 10 * time.Minute
)

// Config is what New needs.
type Config struct {
	Report   *telemetry.Reporter
	Registry peers.Reader
	Prober   *path.Prober
	Port     *link.Port
	Egress   *egress.Sender
	Queues   *wgdev.Queues // nil: the device has none, and only a fixed rate has an effect
}

// Service applies Config.Shaping. The automatic rate and the warning need Run. Its methods are safe for concurrent use.
//
// A delay that rises while this gateway sends shows that a queue on the path is filling. So Run sends probes to each
// peer that gets traffic, and ProbeReply measures their delay. With Shaping.Auto, each reply adjusts the rate limit of
// that peer's send queue. Without Shaping.Auto, the replies only serve to warn the operator.
type Service struct {
	cfg     Config
	began   time.Time    // package autorate gets all times as durations since began
	bloated loop.Trigger // fires when bufferbloat is detected, so that Run extends the warning

	// mu guards the fields below. Rates and the warning are set under mu, so that a probe reply cannot undo a concurrent Set.
	mu      sync.Mutex
	setting meshtypes.Shaping
	paths   map[trust.GatewayID]*pathState
	warned  bool // the warning is set
}

// pathState is what is known of the path to a peer that gets traffic.
type pathState struct {
	key        trust.ExchangeKey   // the peer's WireGuard key, which names its send queue
	via        via.Path            // the underlay path that is measured
	controller autorate.Controller // finds the rate with Shaping.Auto; its Estimator also serves detector
	detector   autorate.Detector   // detects bufferbloat without Shaping.Auto
	pending    []pendingProbe      // oldest first
	lastProbe  autorate.Probe      // the probe that was sent last
	limited    time.Time           // when the rate last held packets back
	paced      uint64              // fq.Stats.Paced at the last probe; the counter grows when the rate holds packets back
}

// pendingProbe is a probe that awaits a reply. The reply repeats the challenge.
type pendingProbe struct {
	challenge [16]byte
	probe     autorate.Probe
}

// New returns a Service that has applied a setting.
func New(cfg Config, setting meshtypes.Shaping) *Service {
	s := &Service{cfg: cfg, began: time.Now(), bloated: loop.NewTrigger(), paths: make(map[trust.GatewayID]*pathState)}
	s.Set(setting)
	return s
}

// Setting returns the setting in effect.
func (s *Service) Setting() meshtypes.Shaping {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.setting
}

// Set applies a setting at once. A change removes the warning and the rates that were found.
func (s *Service) Set(setting meshtypes.Shaping) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if setting == s.setting {
		return
	}
	s.setting = setting
	s.cfg.Egress.SetRate(setting.Upload)
	if s.cfg.Queues == nil {
		return
	}
	for key := range s.cfg.Queues.State().Peers {
		s.cfg.Queues.SetPeerRate(key, 0) // no limit
	}
	for _, p := range s.paths {
		// The Estimator is kept. The path's queue may be full at this moment, so a new estimate of the latency would be too high.
		p.controller = autorate.Controller{Estimator: p.controller.Estimator}
		p.detector = autorate.Detector{}
	}
	s.clearWarningLocked()
}

// IsBottleneck reports whether the automatic rate of a peer has held packets back within the last second.
func (s *Service) IsBottleneck(peer trust.GatewayID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.paths[peer]
	return p != nil && p.controller.Rate() > 0 && time.Since(p.limited) < time.Second
}

// Run probes the peers that get traffic, and clears the warning warningTime after the last bufferbloat, until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	if s.cfg.Queues == nil {
		return nil
	}
	var warningEnds <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.bloated:
			warningEnds = time.After(warningTime)
		case <-warningEnds:
			s.mu.Lock()
			s.clearWarningLocked()
			s.mu.Unlock()
		case <-s.cfg.Queues.Busy():
			pause := s.probe()
			loop.Sleep(ctx, pause)
		}
	}
}

// probe probes each peer that got traffic, drops the state of idle paths, and returns the pause before the next probes.
func (s *Service) probe() time.Duration {
	for _, load := range s.cfg.Queues.TakeBusy() {
		if current, ok := s.cfg.Prober.Path(load.Peer); ok {
			s.cfg.Port.SendDelayProbe(load.Peer, s.addPending(load, current))
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Since(s.began)
	maps.DeleteFunc(s.paths, func(_ trust.GatewayID, p *pathState) bool { return now-p.lastProbe.Sent > idleTime })
	if s.setting.Auto {
		return controlInterval
	}
	return detectInterval
}

// addPending records a probe that is about to be sent, and returns the probe's random challenge.
// If the state of the path is out of date, the measurement starts again without a rate limit.
func (s *Service) addPending(load wgdev.Load, current path.Path) (challenge [16]byte) {
	_, _ = rand.Read(challenge[:]) // never fails (crypto/rand)
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Since(s.began)
	p := s.paths[load.Peer]
	if p == nil || p.isStale(load, current, now) {
		p = &pathState{key: load.Key, via: current.Via}
		p.controller.Reset(now, current.RTT)
		s.paths[load.Peer] = p
		s.cfg.Queues.SetPeerRate(p.key, 0) // no limit
	}
	p.lastProbe = autorate.Probe{Sent: now, Bytes: load.Sent, Limited: load.Paced != p.paced}
	p.paced = load.Paced
	if p.lastProbe.Limited {
		p.limited = time.Now()
	}
	if len(p.pending) == maxPending {
		p.pending = slices.Delete(p.pending, 0, 1)
	}
	p.pending = append(p.pending, pendingProbe{challenge, p.lastProbe})
	return challenge
}

// isStale reports whether p describes another queue or path than load and current do, or is too old to be used.
func (p *pathState) isStale(load wgdev.Load, current path.Path, now time.Duration) bool {
	pathChanged := p.key != load.Key || p.via != current.Via
	wasIdle := now-p.lastProbe.Sent > idleTime
	counterRestarted := load.Sent < p.lastProbe.Bytes
	return pathChanged || wasIdle || counterRestarted
}

// ProbeReply handles the reply to a probe of this package: it adjusts the peer's rate, or looks for bufferbloat.
// It returns false for any other reply. Earlier probes that still await a reply count as lost.
func (s *Service) ProbeReply(peer trust.GatewayID, reply link.Probe) bool {
	now := time.Since(s.began)
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.paths[peer]
	if p == nil {
		return false
	}
	i := slices.IndexFunc(p.pending, func(e pendingProbe) bool { return e.challenge == reply.Challenge })
	if i < 0 {
		return false
	}
	probe := p.pending[i].probe
	probe.RTT = now - probe.Sent
	probe.Arrived = time.Duration(reply.Time) * time.Microsecond // by the peer's clock
	p.pending = slices.Delete(p.pending, 0, i+1)
	if s.setting.Auto {
		p.controller.Min = s.setting.Minimum
		p.controller.Add(probe)
		s.cfg.Queues.SetPeerRate(p.key, p.controller.Rate())
	} else if bloat, found := p.detector.Add(p.controller.Sample(probe)); found {
		s.warnLocked(peer, bloat)
	}
	return true
}

// warnLocked sets or extends the bufferbloat warning. The warning keeps its first figures, so that the log has one line.
func (s *Service) warnLocked(peer trust.GatewayID, b autorate.Bloat) {
	s.bloated.Fire()
	if s.warned {
		return
	}
	s.warned = true
	fix := "set \"shaping: {upload: auto}\" in meshd.yaml, or a rate just below that of the uplink"
	if s.setting.Upload > 0 {
		fix = "lower shaping.upload in meshd.yaml, or set it to auto"
	}
	s.cfg.Report.Warn(check.Bufferbloat,
		fmt.Sprintf("bufferbloat: the latency to gateway %s rose by %v while this gateway sent %.1f Mbit/s to it; fix: %s",
			s.cfg.Registry.NameOf(peer), b.Delay.Round(time.Millisecond), float64(b.Rate)/1e6, fix))
}

func (s *Service) clearWarningLocked() {
	s.warned = false
	s.cfg.Report.Warn(check.Bufferbloat, "")
}
