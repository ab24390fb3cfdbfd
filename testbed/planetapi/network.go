package planetapi

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/planet"
)

// Network is a validated Spec. It describes the links between the sites over time.
// All times are times on the timeline, that is, durations since the StartTime of the Status.
type Network struct {
	file        *planet.Planet // the sites and the links, parsed as a planet file
	partitions  []partition
	nats        []NAT
	bottlenecks map[string]Rates // by site
	steps       []time.Duration  // the times of all changes, ascending from 0
}

// partition is a validated Partition. It has either sites or pods.
type partition struct {
	from, until time.Duration // the partition includes the time from, and not the time until
	sites       map[string]bool
	pods        []string
	direction   Direction
}

// forever is the end of a partition that has none, and the latest time that a partition may name.
const forever = 100 * 365 * 24 * time.Hour

// Sites returns the names of the sites.
func (n *Network) Sites() []string { return n.file.Names() }

// Site returns a site with the rates of its pods, or the zero value if there is no such site.
func (n *Network) Site(name string) planet.Site {
	if i := slices.IndexFunc(n.file.Sites, func(s planet.Site) bool { return s.Name == name }); i >= 0 {
		return n.file.Sites[i]
	}
	return planet.Site{}
}

// Ended reports whether the duration is over at a time of the timeline.
func (n *Network) Ended(at time.Duration) bool { return n.file.Duration > 0 && at >= n.file.Duration }

// Step returns the time of the last change up to at, and the time of the next change. next is 0 if no change follows.
// The end of the duration counts as a change.
func (n *Network) Step(at time.Duration) (last, next time.Duration) {
	// i is the index of the first step after at. The first step is 0, so i is at least 1.
	i, _ := slices.BinarySearch(n.steps, max(at, 0)+1)
	if i < len(n.steps) {
		next = n.steps[i]
	}
	return n.steps[i-1], next
}

// Event is something that happened on the timeline of a run. The reports of an experiment show events of any kind.
type Event struct {
	AtSeconds  float64 `json:"atSeconds"`
	ForSeconds float64 `json:"forSeconds,omitempty"`
	Kind       string  `json:"kind"`
	Subject    string  `json:"subject,omitempty"` // such as the sites of a partition
}

// Events returns the changes of the network up to a time of the timeline, in their order.
func (n *Network) Events(until time.Duration) (events []Event) {
	if n.Ended(until) { // nothing changes after the end
		until = n.file.Duration
		events = []Event{{AtSeconds: n.file.Duration.Seconds(), Kind: "end of the Planet"}}
	}
	for _, c := range n.file.Changes {
		if c.At > 0 && c.At < until {
			events = append(events, Event{AtSeconds: c.At.Seconds(), Kind: "link change"})
		}
	}
	for _, p := range n.partitions {
		if p.from < until {
			subject := strings.Join(append(slices.Sorted(maps.Keys(p.sites)), p.pods...), " ")
			if p.direction != "" {
				subject += " (" + string(p.direction) + ")"
			}
			events = append(events, Event{p.from.Seconds(), (min(p.until, until) - p.from).Seconds(), "partition", subject})
		}
	}
	slices.SortStableFunc(events, func(a, b Event) int { return cmp.Compare(a.AtSeconds, b.AtSeconds) })
	return slices.Compact(events) // links that change at the same time make one event
}

// At returns the links at a time of the timeline, or nil after the end. A link that a partition of sites cuts loses
// all packets. The table has the pair {a, a} only if site a has a link to itself by then.
func (n *Network) At(at time.Duration) planet.Table {
	if n.Ended(at) {
		return nil
	}
	table := n.file.At(at)
	names := n.Sites()
	for _, p := range n.partitions {
		if at < p.from || at >= p.until {
			continue
		}
		// Cut the links between the partition's sites and all other sites. A partition of pods has no sites; see Side.
		for inside := range p.sites {
			for _, other := range names {
				if p.sites[other] {
					continue
				}
				if p.direction != Ingress {
					table[planet.Pair{From: inside, To: other}] = planet.Link{Loss: 1}
				}
				if p.direction != Egress {
					table[planet.Pair{From: other, To: inside}] = planet.Link{Loss: 1}
				}
			}
		}
	}
	return table
}

// Side says which partitions of pods contain a pod. Such a partition can separate two pods of the same site, so the table
// of links from Network.At cannot express it. Callers compare the sides of the two pods instead, with Reaches.
//
// Ingress has the indexes of the partitions that drop packets to the pod.
// Egress has the indexes of the partitions that drop packets from the pod.
type Side struct{ Ingress, Egress []int }

// Reaches reports whether packets pass from a pod on this side to a pod on another side. A partition drops no packet
// between its own pods. So each partition that applies to one of the two pods must also contain the other pod.
func (s Side) Reaches(to Side) bool {
	return isSubset(s.Egress, to.Egress) && isSubset(to.Ingress, s.Ingress)
}

func isSubset(part, whole []int) bool {
	for _, i := range part {
		if !slices.Contains(whole, i) {
			return false
		}
	}
	return true
}

// Side returns the side of a pod at a time of the timeline.
func (n *Network) Side(pod string, at time.Duration) (side Side) {
	for i, p := range n.partitions {
		active := at >= p.from && at < p.until && !n.Ended(at)
		if !active || !HasPod(p.pods, pod) {
			continue
		}
		if p.direction != Egress {
			side.Ingress = append(side.Ingress, i)
		}
		if p.direction != Ingress {
			side.Egress = append(side.Egress, i)
		}
	}
	return side
}

// Elapsed returns the time on the timeline: 0 until it has started.
func (s Status) Elapsed(now time.Time) time.Duration {
	if s.StartTime.IsZero() {
		return 0
	}
	return max(0, now.Sub(s.StartTime))
}
