package router

import (
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// The thresholds and timers of docs/dev/forwarding-test.md. transitDropped is above the 11 SYNs that one connection sends
// at most (tcp_syn_retries, tcp_syn_linear_timeouts).
const (
	transitFailures = 3                       // samples in which traffic fails, before the gateway reports a failure
	transitDropped  = 12                      // samples with drops, before a warning
	transitMemory   = time.Minute             // failures are forgotten after so long without another
	transitRecent   = 3 * time.Second         // what Forwarding covers
	transitReply    = 1500 * time.Millisecond // for a reply, which may fall into the next sample
	transitQuiet    = 10 * time.Second        // between two tests that find no fault
	transitPause    = 5 * time.Second         // between two tests of a gateway that yields
	transitRetry    = time.Hour               // after which a gateway returns although its test packets are still dropped
)

// Forwarding is what has happened in the last seconds to the traffic of one address family.
type Forwarding = peerapi.Forwarding

// transitFault is a part of the forwarding test that this gateway fails, and that another gateway of the site passes.
type transitFault int

const (
	noFault    transitFault = iota
	faultChain              // a forward chain drops all new connections
	faultHost               // the host drops the test packets
	faultLAN                // no neighbour on a LAN answers
)

// transitSampled is the input of one step. The functions are expensive, and an idle gateway calls none of them.
type transitSampled struct {
	fw.Transit
	paired   bool
	dropsAll func() bool                    // see kernel.dropsAll
	test     func(inHost bool) transitFault // see comparison.run
}

// transitState decides whether a gateway yields, for one address family. Failing traffic only starts the forwarding test,
// and the test decides.
type transitState struct {
	failures, dropped            int  // samples since traffic has last worked: all that failed, and those with unexplained drops
	inHost                       bool // the last failure was a drop in this host
	failed, received, sent, both time.Time

	nextTest  time.Time
	suspected bool         // the last test has found a fault, which the next test must confirm
	fault     transitFault // why the gateway yields
	yielded   time.Time    // since when the gateway yields
	repaired  time.Time    // since when the tests find no fault
	damping   lanState     // has the hold-down
}

func (s *transitState) yields() bool { return s.fault != noFault }

func (s *transitState) forwarding(now time.Time) Forwarding {
	if s.yields() {
		return Forwarding{Fails: true}
	}
	recent := func(t time.Time) bool { return now.Sub(t) < transitRecent }
	return Forwarding{Works: recent(s.both), Sends: recent(s.sent), Fails: s.failures >= transitFailures && recent(s.failed)}
}

// step takes one sample.
func (s *transitState) step(now time.Time, in transitSampled) {
	if s.yields() {
		s.awaitRepair(now, in)
		return
	}
	if !s.count(now, in) || !in.paired || now.Before(s.nextTest) {
		return
	}
	switch fault := in.test(s.inHost); {
	case fault == noFault:
		s.suspected = false
		s.nextTest = now.Add(transitQuiet)
	case !s.suspected: // a firewall may drop everything while it reloads
		s.suspected = true
	default:
		s.fault = fault
		s.yielded = now
		s.nextTest = now.Add(transitPause)
		s.damping.penalise(now)
	}
}

// awaitRepair is the step of a gateway that yields.
func (s *transitState) awaitRepair(now time.Time, in transitSampled) {
	if !now.Before(s.nextTest) {
		s.nextTest = now.Add(transitPause)
		if fault := in.test(s.inHost); fault != noFault {
			s.fault = fault
			s.repaired = time.Time{}
		} else if s.repaired.IsZero() {
			s.repaired = now
		}
	}
	repaired := !s.repaired.IsZero() && now.Sub(s.repaired) >= s.damping.hold
	retry := s.fault == faultHost && now.Sub(s.yielded) >= transitRetry // a strict firewall may drop only the test packets
	if repaired || retry || !in.paired {
		*s = transitState{damping: s.damping}
	}
}

// count judges the real traffic of a sample, and reports whether it has failed.
func (s *transitState) count(now time.Time, in transitSampled) bool {
	sends := in.Out.Left > 0 && in.Out.Passed > 0
	if sends {
		s.sent = now
	}
	receives := in.In.Passed > 0
	if receives {
		s.received = now
	}
	works := (sends || receives) && s.sent.Sub(s.received).Abs() < transitReply
	if works {
		s.both = now
	}
	if works || now.Sub(s.failed) > transitMemory {
		s.failures = 0
		s.dropped = 0
		s.suspected = false
		s.nextTest = time.Time{}
	}
	drops := func(p fw.Direction, lastPassed time.Time) bool {
		quiet := now.Sub(lastPassed) >= transitReply
		nonePassed := p.Left == 0 || p.Passed == 0
		// What the forward hook refuses is a fault only if the hook admits no connection at all.
		outsideHook := p.Entered == 0 || p.Left > 0
		stopped := quiet && p.Offered > 0 && nonePassed
		return stopped && (outsideHook || in.dropsAll())
	}
	inHost := !works && (drops(in.In, s.received) || drops(in.Out, s.sent))
	unanswered := !works && in.Requests != 0
	if !inHost && !unanswered {
		return false
	}
	if inHost && !s.inHost { // the last test was for a silent host
		s.nextTest = time.Time{}
	}
	s.failures++
	s.dropped++
	s.failed = now
	s.inHost = inHost
	if !inHost || in.Unreachable > 0 { // a silent host, or one without a route, such as a disconnected phone
		s.dropped = 0
	}
	return true
}

// warning returns the cause of the finding CheckTransit, or "".
func (s *transitState) warning(family string) string {
	const preferred = "; another gateway of this site is preferred"
	drops := "this gateway drops all " + family + " packets that it should forward from or to the mesh"
	switch {
	case !s.repaired.IsZero():
		return fmt.Sprintf("this gateway takes its %s prefixes back after a hold-down of %v, because no other gateway does better any more",
			family, s.damping.hold)
	case s.fault == faultLAN:
		return "no " + family + " host on a LAN of this gateway answers its ARP requests or neighbour solicitations" + preferred
	case s.yields():
		return drops + preferred
	case s.dropped >= transitDropped:
		return drops
	}
	return ""
}
