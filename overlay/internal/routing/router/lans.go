package router

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

const (
	// LastResort is the priority of a prefix whose LAN is down: every other gateway of the site is preferred. The
	// prefix is not withdrawn, because the other sites would then send its packets along their default routes.
	LastResort = ^uint16(0)
	// DrainedPriority is the priority of a drained gateway, which is still preferred to a gateway whose LAN is down.
	DrainedPriority = LastResort - 1
)

// Flap damping. A LAN is lost after lanGrace, so that reconfiguring an interface causes no failover. It is back after
// a hold-down of lanHold, which doubles with each further loss within lanForget, up to lanHoldMax.
const (
	lanGrace   = time.Second
	lanHold    = 5 * time.Second
	lanHoldMax = 5 * time.Minute
	lanForget  = 15 * time.Minute
)

// LANs tracks the link state behind each announced prefix, and from it the priority to announce. Other sites send to the
// gateway with the lowest priority value. A gateway that cannot reach its LAN announces LastResort, so that its standby
// takes over.
// The zero value is ready. Safe for concurrent use.
type LANs struct {
	drained, isolated atomic.Bool    // see SetDrained and SetIsolated
	blocked           [2]atomic.Bool // for IPv4 and IPv6: this gateway has failed the forwarding test, and yields

	mu   sync.Mutex                 // guards all below
	lans map[netip.Prefix]*lanState // by announced prefix
	next time.Time                  // when the next grace or hold-down expires; zero if none runs
}

// lanState is the state of the link behind one announced prefix. The package comment has the table of its states.
type lanState struct {
	links    string        // the interfaces behind which the prefix was last seen, separated by commas
	static   bool          // only the LAN routes that this gateway has installed led to those interfaces
	problem  string        // what is wrong with those interfaces; empty if they work
	since    time.Time     // when the problem began or ended
	lost     bool          // the prefix is announced with LastResort
	hold     time.Duration // the current hold-down
	lastLoss time.Time     // when the link was last lost
}

// update takes the current link states. It returns the lost prefixes and whether that set has changed.
func (l *LANs) update(now time.Time, announced []netip.Prefix, facts hostnet.Facts) (lost []netip.Prefix, changed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	before := l.lans
	l.lans = make(map[netip.Prefix]*lanState, len(announced))
	l.next = time.Time{}
	for _, p := range announced {
		s := before[p]
		if s == nil {
			s = &lanState{since: now.Add(-lanGrace)} // a link that is down from the start gets no grace
			s.links, s.problem = linkState(facts, p, "")
		}
		l.lans[p] = s
		wasLost := s.lost
		due := s.step(now, facts, p)
		isEarliest := l.next.IsZero() || due.Before(l.next)
		if !due.IsZero() && isEarliest {
			l.next = due
		}
		changed = changed || wasLost != s.lost
		if s.lost {
			lost = append(lost, p)
		}
	}
	return lost, changed
}

// step advances the state from the current facts. It returns when the grace or the hold-down expires, or zero if neither runs.
func (s *lanState) step(now time.Time, facts hostnet.Facts, p netip.Prefix) (due time.Time) {
	// The operator may delete a LAN route. If only such routes led to an interface that still works, the prefix is not lost:
	// it just has no link state.
	if s.static && isUsable(facts, s.links) {
		s.links = ""
	}
	links, problem := linkState(facts, p, s.links)
	isDown := problem != ""
	wasDown := s.problem != ""
	if !isDown {
		withoutOurRoutes := hostnet.Facts{Interfaces: facts.Interfaces, Routes: facts.Routes}
		s.static = links != "" && len(withoutOurRoutes.InterfaceFor(p)) == 0
	}
	if isDown != wasDown {
		s.since = now
		if s.lost && isDown {
			s.penalise(now) // the link is down again during the hold-down
		}
	}
	s.links = links
	s.problem = problem
	switch {
	case s.lost == isDown: // state "up" or "lost"
		return time.Time{}
	case s.lost: // state "held down"
		due = s.since.Add(s.hold)
	default: // state "failing"
		due = s.since.Add(lanGrace)
	}
	if now.Before(due) {
		return due
	}
	s.lost = !s.lost // the timer has expired: "failing" becomes "lost", and "held down" becomes "up"
	if s.lost {
		s.penalise(now)
	}
	return time.Time{}
}

// penalise records a loss and sets its hold-down, which doubles if the last loss was recent.
func (s *lanState) penalise(now time.Time) {
	if s.hold == 0 || now.Sub(s.lastLoss) > lanForget {
		s.hold = lanHold
	} else {
		s.hold = min(2*s.hold, lanHoldMax)
	}
	s.lastLoss = now
}

// SetDrained sets whether the other gateways of the site are preferred although the LANs work, as before maintenance.
func (l *LANs) SetDrained(drained bool) { l.drained.Store(drained) }

// Drained returns what SetDrained set.
func (l *LANs) Drained() bool { return l.drained.Load() }

// SetIsolated sets whether this gateway cannot connect its site to the others, and reports whether that is a change.
func (l *LANs) SetIsolated(isolated bool) bool { return l.isolated.Swap(isolated) != isolated }

// Priority returns the priority with which a prefix is announced now.
func (l *LANs) Priority(p netip.Prefix, configured uint16) uint16 {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.lans[p]
	lost := s != nil && s.lost
	if lost || l.isolated.Load() || l.isBlocked(p) {
		return LastResort
	}
	if l.Drained() {
		return max(configured, DrainedPriority)
	}
	return configured
}

// isBlocked reports whether this gateway yields for the address family of p.
func (l *LANs) isBlocked(p netip.Prefix) bool {
	if p.Addr().Is4() {
		return l.blocked[0].Load()
	}
	return p.Addr().Is6() && l.blocked[1].Load()
}

// UntilNextTimer returns the time until Host.Apply must run for a grace or hold-down to expire, at most limit.
func (l *LANs) UntilNextTimer(now time.Time, limit time.Duration) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.next.IsZero() {
		return limit
	}
	return max(0, min(limit, l.next.Sub(now)))
}

// Why explains the result of Priority, for the status.
func (l *LANs) Why(p netip.Prefix) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.lans[p]
	lost := s != nil && s.lost
	switch {
	case !lost && l.isBlocked(p):
		return "announced as a last resort: the traffic through this gateway has failed"
	case !lost && l.Drained():
		return "announced as a last resort: this gateway is drained"
	case !lost && l.isolated.Load():
		return "announced as a last resort: this gateway has just started, reaches no other site, or has learned no route of its own site"
	case !lost:
		return "announced here"
	case s.problem == "":
		return fmt.Sprintf("announced as a last resort: %s is back, and must stay for %v", s.links, s.hold)
	default:
		return "announced as a last resort: " + s.problem
	}
}

// warnings returns a finding for each lost prefix whose link is still down.
func (l *LANs) warnings(facts hostnet.Facts) (found []finding.Finding) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for p, s := range l.lans {
		if !s.lost || s.problem == "" {
			continue
		}
		f := finding.Finding{
			Cause: fmt.Sprintf("%v is not reached from here: %s; if this site has other gateways, they are preferred until the LAN is back",
				p, s.problem),
			Fix:    "check the interface, its address and its cable",
			Prefix: p,
		}
		switch i, ok := facts.Interface(s.links); {
		case ok && !i.Up:
			f.Fix = ""
			f.Command = linkUpCommand(i.Name)
		case !i.Running && i.Virtual == hostnet.VirtualNetwork:
			f.Note = true
			f.Fix = "none is needed while no container or virtual machine is attached to " + i.Name
		}
		found = append(found, f)
	}
	slices.SortFunc(found, func(a, b finding.Finding) int { return strings.Compare(a.Cause, b.Cause) })
	return found
}

// linkState names the interfaces that lead to a prefix, and the problem if none of them is running. before is the value of
// links from the last call. A prefix that never had an interface lies behind a router, and has no link state.
func linkState(facts hostnet.Facts, p netip.Prefix, before string) (links, problem string) {
	found := facts.InterfaceFor(p)
	inner := slices.DeleteFunc(slices.Clone(found), func(i hostnet.Interface) bool { return isUplink(facts, i.Name) })
	if len(inner) > 0 {
		found = inner // an uplink may have an address within a large prefix too
	}
	switch {
	case len(found) > 0: // these interfaces are examined below
	case before != "" && slices.ContainsFunc(facts.Interfaces, func(i hostnet.Interface) bool { return i.Name == before }):
		return before, before + " has no address or route for it any more"
	case before != "":
		return before, before + " is gone"
	default:
		return "", ""
	}
	var names []string
	up := false
	running := false
	for _, i := range found {
		names = append(names, i.Name)
		up = up || i.Up
		running = running || (i.Up && i.Running)
	}
	links = strings.Join(names, ", ")
	switch {
	case running:
		return links, ""
	case up:
		return links, links + " has no carrier"
	}
	return links, links + " is switched off"
}

// isUsable reports whether one of the interfaces that linkState has named is running and has an address.
func isUsable(facts hostnet.Facts, links string) bool {
	return slices.ContainsFunc(facts.Interfaces, func(i hostnet.Interface) bool {
		isNamed := slices.Contains(strings.Split(links, ", "), i.Name)
		if !isNamed || !i.Up || !i.Running {
			return false
		}
		return slices.ContainsFunc(i.Addresses, func(a hostnet.Address) bool { return !a.Prefix.Addr().IsLinkLocalUnicast() })
	})
}

// isUplink reports whether an interface has a default route.
func isUplink(facts hostnet.Facts, link string) bool {
	return slices.ContainsFunc(facts.Routes.Defaults(), func(r hostnet.HostRoute) bool { return r.Interface == link })
}
