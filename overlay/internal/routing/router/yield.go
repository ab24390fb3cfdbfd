package router

import (
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// The thresholds and timers of docs/dev/forwarding-test.md.
const (
	transitFailures = 3                // samples in which traffic fails, before a trial
	transitDropped  = 12               // samples with drops, before a warning; one connection sends at most 11 SYNs (tcp_syn_retries, tcp_syn_linear_timeouts)
	transitMemory   = time.Minute      // failures are forgotten after so long without another
	transitRecent   = 3 * time.Second  // what Forwarding covers
	transitTrial    = 10 * time.Second // for the standby to show that it forwards
	transitQuiet    = time.Minute      // the shortest hold-down after a trial in which the standby has failed too
	transitPause    = 5 * time.Second  // between two tests
	transitRetry    = time.Hour        // after which a gateway returns although no repair was seen
)

// Forwarding is what has happened in the last seconds to the traffic of one address family.
type Forwarding = peerapi.Forwarding

// transitSampled is the input of one step. The functions are expensive, and an idle gateway calls none of them.
type transitSampled struct {
	fw.Transit
	paired   bool
	dropsAll func() bool                            // see kernel.dropsAll
	test     func() bool                            // sends test packets, and reports whether it could
	others   func() (all Forwarding, answered bool) // of the site's other gateways
}

// transitPhase says whether a gateway yields.
type transitPhase int

const (
	phaseActive  transitPhase = iota
	phaseTrial                // it yields until it knows whether the standby does better
	phaseYielded              // the standby has done better
)

// transitState decides whether a gateway yields, for one address family. Only real traffic makes it yield. Test packets,
// which a strict firewall may drop, can only bring it back.
type transitState struct {
	phase   transitPhase
	began   time.Time // of the phase
	damping lanState  // has the hold-down

	failures, dropped            int  // samples since traffic has last worked: all that failed, and those with unexplained drops
	inHost                       bool // the last failure was a drop in this host
	failed, received, sent, both time.Time
	nextTrial                    time.Time

	testing, testFailed bool
	nextTest, repaired  time.Time // repaired is since when tests pass that had failed
}

func (s *transitState) yields() bool { return s.phase != phaseActive }

func (s *transitState) forwarding(now time.Time) Forwarding {
	recent := func(t time.Time) bool { return now.Sub(t) < transitRecent }
	return Forwarding{Works: !s.yields() && recent(s.both), Sends: !s.yields() && recent(s.sent), Fails: s.yields() || s.failures >= transitFailures && recent(s.failed)}
}

func (s *transitState) enter(now time.Time, phase transitPhase) {
	if s.phase, s.began = phase, now; phase == phaseActive {
		s.failures, s.testing, s.testFailed, s.repaired = 0, false, false, time.Time{}
	}
}

// step takes one sample.
func (s *transitState) step(now time.Time, in transitSampled) {
	if !s.yields() {
		if s.count(now, in) && s.failures >= transitFailures && in.paired && !now.Before(s.nextTrial) {
			s.startTrial(now, in)
		}
		return
	}
	s.test(now, in)
	others, answered := in.others()
	switch elapsed := now.Sub(s.began); {
	case !in.paired:
		s.enter(now, phaseActive)
	case s.phase == phaseYielded:
		if !s.repaired.IsZero() && now.Sub(s.repaired) >= s.damping.hold || elapsed >= transitRetry ||
			others.Fails && !others.Works && elapsed >= s.damping.hold && !in.dropsAll() {
			s.dropped = 0
			s.enter(now, phaseActive)
		}
	case others.Works, !answered && elapsed >= transitTrial && s.inHost && s.testFailed: // releases up to 0.3.0 do not answer
		s.enter(now, phaseYielded)
	case others.Fails:
		s.nextTrial = now.Add(max(s.damping.hold, transitQuiet))
		s.enter(now, phaseActive)
	case elapsed >= transitTrial: // the traffic has ended
		s.nextTrial = now.Add(s.damping.hold)
		s.enter(now, phaseActive)
	}
}

// count judges the real traffic of a sample, and reports whether it has failed.
func (s *transitState) count(now time.Time, in transitSampled) bool {
	sends := in.Out.Left > 0 && in.Out.Passed > 0
	if sends {
		s.sent = now
	}
	if in.In.Passed > 0 {
		s.received = now
	}
	works := (sends || in.In.Passed > 0) && s.sent.Sub(s.received).Abs() < transitRecent
	if works {
		s.both = now
	}
	if works || now.Sub(s.failed) > transitMemory {
		s.failures, s.dropped = 0, 0
	}
	drops := func(p fw.Direction) bool { // what the forward hook refuses is a fault only if it admits no connection at all
		return p.Offered > 0 && (p.Left == 0 || p.Passed == 0) && (p.Entered == 0 || p.Left > 0 || in.dropsAll())
	}
	inHost := !works && (now.Sub(s.received) >= transitRecent && drops(in.In) || now.Sub(s.sent) >= transitRecent && drops(in.Out))
	if !inHost && (works || in.Requests == 0) {
		return false
	}
	s.failures, s.failed, s.inHost = s.failures+1, now, inHost
	if s.dropped++; !inHost || in.Unreachable > 0 { // a silent host, or one without a route, such as a disconnected phone
		s.dropped = 0
	}
	return true
}

// startTrial yields, unless the other gateways fail too, or forward the replies that this gateway misses.
func (s *transitState) startTrial(now time.Time, in transitSampled) {
	if others, answered := in.others(); others.Fails && !others.Works || !s.inHost && (others.Sends || !answered) {
		s.nextTrial = now.Add(transitTrial)
		return
	}
	s.damping.penalise(now)
	s.enter(now, phaseTrial)
	s.nextTest, s.testFailed = now, in.dropsAll() // such a chain may be repaired before the first test is judged
	s.test(now, in)
}

// test judges the test packets of the last sample, and sends the next. A drop by a forward chain that admits some connections is no failure.
func (s *transitState) test(now time.Time, in transitSampled) {
	switch {
	case !s.testing:
	case in.In.Tests <= 0 || in.Out.Tests <= 0 || in.dropsAll():
		s.testFailed, s.repaired = true, time.Time{}
	case s.testFailed && s.repaired.IsZero():
		s.repaired = now
	}
	if s.testing = false; !now.Before(s.nextTest) {
		s.testing, s.nextTest = in.test(), now.Add(transitPause)
	}
}

// repeatTest discards a test whose counters are lost. The next sample sends another test.
func (s *transitState) repeatTest() {
	if s.testing {
		s.testing, s.nextTest = false, time.Time{}
	}
}

// warning returns the cause of the finding CheckTransit, or "".
func (s *transitState) warning(family string) string {
	const preferred = "; another gateway of this site forwards, and is preferred"
	drops := "this gateway drops all " + family + " packets that it should forward from or to the mesh"
	switch {
	case s.phase == phaseYielded && !s.repaired.IsZero():
		return fmt.Sprintf("this gateway forwards %s packets again, and takes its prefixes back after a hold-down of %v", family, s.damping.hold)
	case s.phase == phaseYielded && s.inHost:
		return drops + preferred
	case s.phase == phaseYielded:
		return "no " + family + " packet that this gateway forwarded to its LAN was answered" + preferred
	case s.dropped >= transitDropped:
		return drops
	}
	return ""
}
