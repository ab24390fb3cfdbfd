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
	transitRecent   = 3 * time.Second         // the period that Forwarding describes
	transitReply    = 1500 * time.Millisecond // the wait for a reply, which may fall into the next sample
	transitQuiet    = 10 * time.Second        // the pause between two tests that find no fault
	transitPause    = 5 * time.Second         // the pause between two tests of a gateway that yields
	transitRetry    = time.Hour               // a gateway stops yielding after this time, although its test packets are still dropped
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

// transitSampled is one sample of the traffic of an address family, and the input of transitState.step. The two functions are
// expensive, and an idle gateway calls neither.
type transitSampled struct {
	fw.Transit                                // the increase of the counters since the last sample
	paired     bool                           // another gateway of the site announces one of this gateway's LANs
	dropsAll   func() bool                    // reports whether a forward chain drops all new connections (kernel.dropsAll)
	test       func(inHost bool) transitFault // runs the forwarding test (comparison.run)
}

// transitState decides whether a gateway yields, for one address family. A gateway that yields announces its prefixes with
// LastResort, so that its standby becomes active. Counters cannot tell a broken gateway from a silent host, so failing
// traffic only starts the forwarding test, and the test decides. The package comment has the table of the states.
type transitState struct {
	failures     int       // the samples that have failed since the traffic last worked
	dropped      int       // the successive failed samples, up to the latest, that had unexplained drops in this host
	inHost       bool      // the last failure was a drop in this host, and not a missing reply
	lastFailed   time.Time // when a sample last failed
	lastReceived time.Time // when a packet from the mesh last passed
	lastSent     time.Time // when a packet for the mesh last passed
	lastWorked   time.Time // when the traffic last worked in both directions

	nextTest  time.Time    // no test runs before this time
	suspected bool         // the last test has found a fault, which the next test must confirm
	fault     transitFault // why the gateway yields
	yielded   time.Time    // since when the gateway yields
	repaired  time.Time    // since when the tests find no fault
	damping   lanState     // only its hold-down is used, which grows as for a LAN that flaps
}

func (s *transitState) yields() bool { return s.fault != noFault }

// forwarding returns what this gateway tells the other gateways of the site about its recent traffic.
func (s *transitState) forwarding(now time.Time) Forwarding {
	if s.yields() {
		return Forwarding{Fails: true}
	}
	recent := func(t time.Time) bool { return now.Sub(t) < transitRecent }
	return Forwarding{Works: recent(s.lastWorked), Sends: recent(s.lastSent), Fails: s.failures >= transitFailures && recent(s.lastFailed)}
}

// step takes one sample. If the traffic fails at a gateway with a standby, step runs the forwarding test.
// The gateway yields after two successive tests have found a fault.
func (s *transitState) step(now time.Time, in transitSampled) {
	if s.yields() {
		s.awaitRepair(now, in)
		return
	}
	failed := s.count(now, in)
	if !failed || !in.paired || now.Before(s.nextTest) {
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

// awaitRepair is the step of a gateway that yields. It repeats the test, and stops yielding once the tests have found no fault
// for the hold-down.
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

// count updates the counts and times from the real traffic of a sample, and reports whether that traffic has failed.
// The traffic works if packets have passed in both directions within transitReply. Otherwise it fails if this host drops all
// packets of one direction, or if requests into the LAN get no reply.
//
// in.In counts the packets out of the mesh, and in.Out the packets into the mesh. Each direction has four counters along the
// path of a packet: Offered on arrival, Entered and Left before and after the forward hook, and Passed after the last rule.
func (s *transitState) count(now time.Time, in transitSampled) bool {
	sends := in.Out.Left > 0 && in.Out.Passed > 0 // Out.Passed alone also counts the gateway's own packets
	if sends {
		s.lastSent = now
	}
	receives := in.In.Passed > 0
	if receives {
		s.lastReceived = now
	}
	works := (sends || receives) && s.lastSent.Sub(s.lastReceived).Abs() < transitReply
	if works {
		s.lastWorked = now
	}
	if works || now.Sub(s.lastFailed) > transitMemory {
		s.failures = 0
		s.dropped = 0
		s.suspected = false
		s.nextTest = time.Time{}
	}
	// drops reports whether packets of one direction have arrived, and this host has dropped all of them.
	drops := func(p fw.Direction, lastPassed time.Time) bool {
		quiet := now.Sub(lastPassed) >= transitReply
		nonePassed := p.Left == 0 || p.Passed == 0
		// Drops in the forward hook may be intended. They are a fault only if the hook admits no connection at all.
		outsideHook := p.Entered == 0 || p.Left > 0
		stopped := quiet && p.Offered > 0 && nonePassed
		return stopped && (outsideHook || in.dropsAll())
	}
	inHost := !works && (drops(in.In, s.lastReceived) || drops(in.Out, s.lastSent))
	unanswered := !works && in.Requests != 0
	if !inHost && !unanswered {
		return false
	}
	if inHost && !s.inHost { // the last test was for a silent host, so this new kind of failure gets a test at once
		s.nextTest = time.Time{}
	}
	s.failures++
	s.dropped++
	s.lastFailed = now
	s.inHost = inHost
	// Two kinds of failure do not count towards the warning: a host that is silent, and a host without a route, such as a
	// disconnected phone.
	if !inHost || in.Unreachable > 0 {
		s.dropped = 0
	}
	return true
}

// warning returns the cause of the finding check.NotForwarding, or "".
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
