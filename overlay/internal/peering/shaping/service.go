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
)

const (
	// The least time between two probes to a peer: to control the rate, and to detect bufferbloat only.
	controlInterval = 20 * time.Millisecond
	detectInterval  = 250 * time.Millisecond
	// maxPending is how many probes to a peer await a reply: 5 s of them.
	maxPending = 256
	// idleTime is how long what is known of a path outlasts its traffic.
	idleTime = 30 * time.Second
	// warningTime is how long the warning outlasts the bufferbloat, so that an operator who looks later finds it.
	warningTime = 10 * time.Minute

	warningCause = "bufferbloat"
)

// Config is what New needs.
type Config struct {
	Report   *telemetry.Reporter
	Registry *peers.Registry
	Prober   *path.Prober
	Port     *link.Port
	Egress   *egress.Sender
	Queues   *wgdev.Queues // nil: the device has none, and only a fixed rate has an effect
}

// Setting is overlay.Shaping.
type Setting struct {
	Upload  int64
	Auto    bool
	Minimum int64
}

// Service shapes while Run does. Its methods are safe for concurrent use.
type Service struct {
	cfg     Config
	began   time.Time
	bloated loop.Trigger

	mu      sync.Mutex // guards the rest. Rates and the warning are set under it, so that Set has the last word
	setting Setting
	paths   map[trust.GatewayID]*pathState
	warned  bool
}

// pathState is what is known of the path to a peer that gets traffic.
type pathState struct {
	key        trust.ExchangeKey
	via        via.Path
	controller autorate.Controller
	detector   autorate.Detector
	pending    []pendingProbe // oldest first
	last       autorate.Probe // that was sent
	limited    time.Time      // when the rate last held packets back
	paced      uint64         // fq.Stats.Paced at that time
}

type pendingProbe struct {
	challenge [16]byte
	probe     autorate.Probe
}

// New returns a Service that has applied a setting.
func New(cfg Config, setting Setting) *Service {
	s := &Service{cfg: cfg, began: time.Now(), bloated: loop.NewTrigger(), paths: make(map[trust.GatewayID]*pathState)}
	s.Set(setting)
	return s
}

// Setting returns the one in effect.
func (s *Service) Setting() Setting {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.setting
}

// Set applies a setting at once. A change removes the warning and the rates that were found.
func (s *Service) Set(setting Setting) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if setting == s.setting {
		return
	}
	s.setting = setting
	if s.cfg.Egress.SetRate(setting.Upload); s.cfg.Queues == nil {
		return
	}
	for key := range s.cfg.Queues.State().Peers {
		s.cfg.Queues.SetPeerRate(key, 0)
	}
	for _, p := range s.paths { // the latency of the path is kept: its queue may be full now
		p.controller, p.detector = autorate.Controller{Estimator: p.controller.Estimator}, autorate.Detector{}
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

// Run probes until ctx ends.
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
			loop.Sleep(ctx, s.probe())
		}
	}
}

// probe probes each peer that got traffic, and returns how long to wait.
func (s *Service) probe() time.Duration {
	for _, load := range s.cfg.Queues.TakeBusy() {
		if current, ok := s.cfg.Prober.Path(load.Peer); ok {
			s.cfg.Port.SendDelayProbe(load.Peer, s.expect(load, current))
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Since(s.began)
	maps.DeleteFunc(s.paths, func(_ trust.GatewayID, p *pathState) bool { return now-p.last.Sent > idleTime })
	if s.setting.Auto {
		return controlInterval
	}
	return detectInterval
}

// expect notes a probe and returns its challenge.
func (s *Service) expect(load wgdev.Load, current path.Path) (challenge [16]byte) {
	_, _ = rand.Read(challenge[:]) // never fails (crypto/rand)
	s.mu.Lock()
	defer s.mu.Unlock()
	now, p := time.Since(s.began), s.paths[load.Peer]
	if p == nil || p.key != load.Key || p.via != current.Via || now-p.last.Sent > idleTime || load.Sent < p.last.Bytes {
		p = &pathState{key: load.Key, via: current.Via}
		p.controller.Reset(now, current.RTT)
		s.paths[load.Peer] = p
		s.cfg.Queues.SetPeerRate(p.key, 0)
	}
	p.last, p.paced = autorate.Probe{Sent: now, Bytes: load.Sent, Limited: load.Paced != p.paced}, load.Paced
	if p.last.Limited {
		p.limited = time.Now()
	}
	if len(p.pending) == maxPending {
		p.pending = slices.Delete(p.pending, 0, 1)
	}
	p.pending = append(p.pending, pendingProbe{challenge, p.last})
	return challenge
}

// ProbeReply consumes the reply to a probe of this package, and returns false for any other. Probes that it has
// overtaken count as lost.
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
	probe.RTT, probe.Arrived = now-probe.Sent, time.Duration(reply.Time)*time.Microsecond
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

// warnLocked keeps the first figures, so that the log has one line.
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
	s.cfg.Report.Warn(warningCause, fmt.Sprintf("bufferbloat: the latency to gateway %s rose by %v while this gateway sent %.1f Mbit/s to it; fix: %s",
		s.cfg.Registry.NameOf(peer), b.Delay.Round(time.Millisecond), float64(b.Rate)/1e6, fix))
}

func (s *Service) clearWarningLocked() {
	s.warned = false
	s.cfg.Report.Warn(warningCause, "")
}
