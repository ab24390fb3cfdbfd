package overlay

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/hostnet"
)

// lastResort is the priority under which a gateway announces a prefix whose LAN
// it has lost. Every other gateway of the site goes before it. If there is none,
// the prefix stays where it is: were it withdrawn, the other sites would send
// packets for it along their default routes.
const lastResort = ^uint16(0)

// drainedPriority is that of a gateway that is drained: still better than one without its LAN.
const drainedPriority = lastResort - 1

// A LAN counts as lost after lanGrace, so that an interface that is set up anew
// moves nothing. It counts as back once it has been there for lanHold, and for
// twice as long after each further loss within lanForget, up to lanHoldMost: a
// loose cable moves the site's traffic a few times and not all day.
const (
	lanGrace    = time.Second
	lanHold     = 5 * time.Second
	lanHoldMost = 5 * time.Minute
	lanForget   = 15 * time.Minute
)

// lanWatch knows which of the announced prefixes this gateway cannot deliver to.
// The zero value is ready. It has no clock of its own.
type lanWatch struct {
	drained atomic.Bool // it could, and others are to go first

	mu   sync.Mutex // guards all below
	lans map[netip.Prefix]*lanState
	next time.Time // when to look again, zero if nothing is under way
}

// lanState is what is known of one announced prefix.
type lanState struct {
	links string    // the interfaces behind which it was last seen
	fault string    // what is wrong with them now, "" if nothing
	since time.Time // of being faulty or not, as it is now
	lost  bool
	hold  time.Duration // how long it must be there to count as back
	last  time.Time     // when it was lost last
}

// look takes in what the host has now. It returns the lost prefixes, and whether
// they are others than before.
func (w *lanWatch) look(now time.Time, announced []netip.Prefix, facts hostnet.Facts) (lost []netip.Prefix, changed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	before := w.lans
	w.lans, w.next = make(map[netip.Prefix]*lanState, len(announced)), time.Time{}
	for _, p := range announced {
		s := before[p]
		if s == nil {
			s = &lanState{since: now.Add(-lanGrace)} // what is so from the start is no passing state
			s.links, s.fault = lanFault(facts, p, "")
		}
		w.lans[p] = s
		was := s.lost
		if due := s.step(now, facts, p); !due.IsZero() && (w.next.IsZero() || due.Before(w.next)) {
			w.next = due
		}
		changed = changed || was != s.lost
		if s.lost {
			lost = append(lost, p)
		}
	}
	return lost, changed
}

// step takes in what the host has now, and returns when that will mean something
// else by itself, zero if never.
func (s *lanState) step(now time.Time, facts hostnet.Facts, p netip.Prefix) (due time.Time) {
	links, fault := lanFault(facts, p, s.links)
	if (fault == "") != (s.fault == "") {
		s.since = now
		if s.lost && fault != "" {
			s.delay(now) // lost again before it counted as back
		}
	}
	s.links, s.fault = links, fault
	switch {
	case s.lost == (fault != ""):
		return time.Time{}
	case s.lost:
		due = s.since.Add(s.hold)
	default:
		due = s.since.Add(lanGrace)
	}
	if now.Before(due) {
		return due
	}
	s.lost = !s.lost
	if s.lost {
		s.delay(now)
	}
	return time.Time{}
}

// delay notes a loss.
func (s *lanState) delay(now time.Time) {
	if s.hold == 0 || now.Sub(s.last) > lanForget {
		s.hold = lanHold
	} else {
		s.hold = min(2*s.hold, lanHoldMost)
	}
	s.last = now
}

// isLost reports whether a prefix is announced as a last resort.
func (w *lanWatch) isLost(p netip.Prefix) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.lans[p]
	return s != nil && s.lost
}

// priority is the one under which a route is announced now.
func (w *lanWatch) priority(r Route) uint16 {
	if w.isLost(r.Prefix) {
		return lastResort
	}
	if w.drained.Load() {
		return max(r.Priority, drainedPriority)
	}
	return r.Priority
}

// wait returns how long it is until the next look is due, at most limit.
func (w *lanWatch) wait(now time.Time, limit time.Duration) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.next.IsZero() {
		return limit
	}
	return max(0, min(limit, w.next.Sub(now)))
}

// why says why a prefix is announced as it is.
func (w *lanWatch) why(p netip.Prefix) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch s := w.lans[p]; {
	case (s == nil || !s.lost) && w.drained.Load():
		return "announced as a last resort: this gateway is drained"
	case s == nil || !s.lost:
		return "announced here"
	case s.fault == "":
		return fmt.Sprintf("announced as a last resort: %s is back, and must stay for %v", s.links, s.hold)
	default:
		return "announced as a last resort: " + s.fault
	}
}

// warning names the lost prefixes, "" if there are none.
func (w *lanWatch) warning() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	var texts []string
	for p, s := range w.lans {
		if s.lost && s.fault != "" {
			texts = append(texts, fmt.Sprintf("%v is not reached from here: %s", p, s.fault))
		}
	}
	if len(texts) == 0 {
		return ""
	}
	slices.Sort(texts)
	return strings.Join(texts, "; ") + "; if this site has other gateways, they go first until the LAN is back"
}

// lanFault says behind which interfaces a prefix is, and what is wrong if none of
// them carries packets. One that is behind none, and was not before, is reached
// through a router: nothing can be said of it.
func lanFault(facts hostnet.Facts, p netip.Prefix, before string) (links, fault string) {
	found := facts.InterfaceFor(p)
	if inner := slices.DeleteFunc(slices.Clone(found), func(i hostnet.Interface) bool { return isUplink(facts, i.Name) }); len(inner) > 0 {
		found = inner // an uplink may have an address within a large prefix too
	}
	switch {
	case len(found) > 0:
	case before != "":
		return before, before + " is gone"
	default:
		return "", ""
	}
	var names []string
	up, running := false, false
	for _, i := range found {
		names = append(names, i.Name)
		up, running = up || i.Up, running || i.Up && i.Running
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

// isUplink reports whether a default route leads out of an interface.
func isUplink(facts hostnet.Facts, link string) bool {
	return slices.ContainsFunc(facts.Routes, func(r hostnet.HostRoute) bool { return r.Prefix.Bits() == 0 && r.Interface == link })
}
