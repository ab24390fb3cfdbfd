// Package rtt compares the round-trip times between pods with the targets of their Planet.
//
// Each pod sends echo probes to the other pods.
// The timeline of a Planet consists of steps, between which links change. Compare groups the probes by their
// pair of pods and by the setting that the pair's link had in the probe's step, and gives each group a verdict.
// docs/testbed/results.md lists the tolerances.
package rtt

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// Pod is a pod and the probes that it has sent.
type Pod struct {
	Name, Location string
	ID             string // the name by which partitions know the pod, if that is not Name
	Address        netip.Addr
	Samples        []sidecar.Sample // one for each probe; an RTT of 0 means that the probe got no reply
}

// Pair is what was measured between two pods, in both directions, while their link had one setting.
type Pair struct {
	From         string  `json:"from"`
	To           string  `json:"to"`
	FromLocation string  `json:"fromLocation"`
	ToLocation   string  `json:"toLocation"`
	AtSeconds    float64 `json:"atSeconds"` // the first step of the timeline in which it was measured
	TargetMs     float64 `json:"targetMs"`
	RTTMs        float64 `json:"rttMs"` // the median; 0: no reply
	Sent         int     `json:"sent"`
	Lost         int     `json:"lost"`
	Partitioned  bool    `json:"partitioned"`       // the target is that no probe is answered
	Deviant      int     `json:"deviant"`           // probes whose RTT was far from the target
	WorstMs      float64 `json:"worstMs,omitempty"` // the largest distance of a deviant probe from the target
	Lossy        bool    `json:"lossy"`             // the loss is outside the tolerance
	Delayed      bool    `json:"delayed"`           // the RTT is outside the tolerance
	Verdict      Verdict `json:"verdict"`
}

// Explain describes the fault of a pair that is outside the tolerance: its lost probes if loss is true, and otherwise its RTT.
func (p Pair) Explain(loss bool) string {
	target, measured := p.Describe()
	switch pair := p.From + " and " + p.To; {
	case loss:
		return fmt.Sprintf("%s lost %d of %d probes", pair, p.Lost, p.Sent)
	case p.FromLocation == p.ToLocation && p.TargetMs == 0:
		return fmt.Sprintf("%s are in the same site, and their real path has an RTT of %s", pair, measured)
	default:
		return fmt.Sprintf("%s had an RTT of %s for a target of %s, and %d of %d probes were far from the target", pair, measured, target, p.Deviant, p.Sent)
	}
}

// Describe returns the target and the measured RTT for people.
func (p Pair) Describe() (target, measured string) {
	target, measured = fmt.Sprintf("%.1f ms", p.TargetMs), fmt.Sprintf("%.1f ms", p.RTTMs)
	if p.Partitioned {
		target = "no reply"
	}
	if p.Lost == p.Sent {
		measured = "no reply"
	}
	return target, measured
}

// Verdict says whether a pair meets its target.
type Verdict string

// The verdicts.
const (
	OK      Verdict = "ok"
	Outside Verdict = "outside"
	None    Verdict = "none" // the pair has no target, or too few probes
)

// Count returns how many pairs are within the tolerance, and how many have a verdict.
func Count(pairs []Pair) (within, total int) {
	for _, p := range pairs {
		if p.Verdict == OK {
			within++
		}
		if p.Verdict != None {
			total++
		}
	}
	return within, total
}

// Timeline gives the target RTTs over time. With the zero value, no pair has a target.
type Timeline struct {
	Network *planetapi.Network
	Mode    planetapi.DelayMode // with Add, the emulated delay comes on top of the real path's delay
	Start   time.Time           // time 0 of Network
	End     time.Time           // later probes do not count; zero: all count
	// Observe, if set, gets each answered probe that has a target.
	Observe func(p *Pair, s sidecar.Sample, deviant bool)
}

// margin is the time before and after a change of the timeline whose probes do not count: they may have met either
// setting, and the clocks of nodes differ.
const margin = 250 * time.Millisecond

// latest is a time of the timeline that no real probe reaches. Later probes are dropped. Such times can occur because
// the pods report the times, and because Start is zero if the timeline has not started.
const latest = 50 * 365 * 24 * time.Hour

// minProbes is the fewest probes that give a pair a verdict.
const minProbes = 3

// setting is a pair of pods and the target of their link. The probes with the same setting make up one Pair.
type setting struct {
	a, b        int           // the indexes of the pods; a is the lower
	there, back planet.Link   // from a to b, and from b to a
	hasTarget   bool          // the Planet says which RTT and loss the pods should have
	local       bool          // the pods share a site that has no link to itself
	queue       time.Duration // the longest that host rates and reordering may hold a probe and its reply
}

// probe is a sample between the pods with the indexes a and b, in either direction. a is the lower index.
type probe struct {
	a, b int
	sidecar.Sample
}

// Compare returns an entry for each pair of pods and each setting of their link.
func Compare(t Timeline, pods []Pod) []Pair {
	samples, first := t.bySetting(pods)
	byPodsAndTime := func(x, y setting) int { return cmp.Or(x.a-y.a, x.b-y.b, cmp.Compare(first[x], first[y])) }
	pairs := []Pair{}
	var lossless []int // the indexes of the pairs that should lose no probe, and whose own loss is within the tolerance
	for _, s := range slices.SortedFunc(maps.Keys(samples), byPodsAndTime) {
		from, to := pods[s.a], pods[s.b]
		p := Pair{From: from.Name, To: to.Name, FromLocation: from.Location, ToLocation: to.Location, AtSeconds: first[s].Seconds()}
		p.evaluate(s, t, samples[s])
		if s.hasTarget && s.there.Loss == 0 && s.back.Loss == 0 && !p.Lossy {
			lossless = append(lossless, len(pairs))
		}
		pairs = append(pairs, p)
	}
	judgeTotalLoss(pairs, lossless)
	return pairs
}

// bySetting groups the probes by their setting. first has the step in which each setting got its first probe.
func (t Timeline) bySetting(pods []Pod) (samples map[setting][]sidecar.Sample, first map[setting]time.Duration) {
	samples, first = map[setting][]sidecar.Sample{}, map[setting]time.Duration{}
	steps := t.byStep(pods)
	for _, step := range slices.Sorted(maps.Keys(steps)) {
		var links planet.Table
		var next time.Duration                     // the time of the next step; 0 if none follows
		sides := make([]planetapi.Side, len(pods)) // where each pod is relative to the partitions of this step
		if t.Network != nil {
			links = t.Network.At(step)
			_, next = t.Network.Step(step)
			for i, p := range pods {
				sides[i] = t.Network.Side(cmp.Or(p.ID, p.Name), step)
			}
		}
		for _, p := range steps[step] {
			from, to := pods[p.a].Location, pods[p.b].Location
			s := setting{a: p.a, b: p.b, back: links[planet.Pair{From: to, To: from}]}
			s.there, s.hasTarget = links[planet.Pair{From: from, To: to}]
			if links != nil && from != "" && to != "" { // both pods are in the Planet
				partitioned := !sides[p.a].Reaches(sides[p.b]) || !sides[p.b].Reaches(sides[p.a]) // a probe needs both directions
				if partitioned {
					s.there = planet.Link{Loss: 1} // the target is that all probes are lost
					s.back = s.there
					s.hasTarget = true
				}
				// Within a site that has no link to itself, the target is an RTT near 0. The mode Add sets no such target.
				s.local = from == to && s.there == planet.Link{} && t.Mode != planetapi.Add
				s.queue = t.Network.Queue(from, to, s.there) + t.Network.Queue(to, from, s.back)
				s.hasTarget = s.hasTarget || s.local
			}
			replyDue := p.Sent.Sub(t.Start) + s.there.Delay + s.back.Delay
			if next != 0 && replyDue+margin > next {
				continue // the probe or its reply may have met the setting of the next step
			}
			if samples[s] == nil {
				first[s] = step
			}
			samples[s] = append(samples[s], p.Sample)
		}
	}
	return samples, first
}

// judgeTotalLoss adds up the lost probes of the pairs at indexes, which should lose none. If the sum exceeds both
// allowedTotalLoss and 0.5 % of the probes, each of those pairs that has lost a probe becomes Lossy.
// Among many pods, a single pair has too few probes to show a loss of some percent.
func judgeTotalLoss(pairs []Pair, indexes []int) {
	var sent, lost int
	for _, i := range indexes {
		sent += pairs[i].Sent
		lost += pairs[i].Lost
	}
	if lost <= max(allowedTotalLoss, sent/200) {
		return
	}
	for _, i := range indexes {
		if pairs[i].Lost > 0 {
			pairs[i].Lossy = true
			pairs[i].Verdict = Outside
		}
	}
}

// allowedTotalLoss is the number of lost probes that is no fault in a run of any length.
const allowedTotalLoss = 20

// byStep groups the probes by the step of the timeline in which they were sent. The key is the time at which the step begins.
// It drops the probes to unknown addresses and to the sender itself, those within margin after a change, and those after End.
func (t Timeline) byStep(pods []Pod) map[time.Duration][]probe {
	index := map[netip.Addr]int{}
	for i, p := range pods {
		index[p.Address] = i
	}
	steps := map[time.Duration][]probe{}
	for from, p := range pods {
		for _, s := range p.Samples {
			to, known := index[s.To]
			var step time.Duration
			withinStep := true
			if t.Network != nil {
				at := s.Sent.Sub(t.Start)
				step, _ = t.Network.Step(min(at, latest))
				withinStep = at >= step+margin && at < latest
			}
			afterEnd := !t.End.IsZero() && s.Sent.After(t.End)
			if known && to != from && withinStep && !afterEnd {
				steps[step] = append(steps[step], probe{min(from, to), max(from, to), s})
			}
		}
	}
	return steps
}

// The tolerances beside planetapi.Tolerance.
const (
	maxLocal   = 5 * time.Millisecond // the highest RTT between pods of one site
	minDeviant = 5                    // fewer deviant or lost probes are no fault
	maxStretch = 2 * time.Second      // a pair is outside if all its probes are deviant, or all are lost, for this long
)

// evaluate fills in the measurements of a pair from the samples of a setting, and gives the verdict.
//
// A pair is outside the tolerance if it is Delayed or Lossy. It is Delayed if its median RTT misses the target, or if
// single probes miss a wider tolerance too often or for too long. Such probes are called deviant.
// It is Lossy if the number of lost probes is implausible for the planned loss, if a link without planned loss has an
// outage, or if no probe is answered. A partitioned pair has the opposite target: no probe may be answered.
func (p *Pair) evaluate(s setting, t Timeline, samples []sidecar.Sample) {
	target := s.there.Delay + s.back.Delay
	jitter := s.there.Jitter + s.back.Jitter
	loss := 1 - (1-s.there.Loss)*(1-s.back.Loss) // the planned share of probes without a reply
	median, lost := sidecar.Median(samples)
	p.TargetMs, p.RTTMs = milliseconds(target), milliseconds(median)
	p.Sent, p.Lost = len(samples), lost
	p.Partitioned = loss == 1
	answered := median > 0
	// With a high planned loss and few probes, all probes may be lost. A chance above 1 % leaves the pair without a verdict.
	allLostByChance := median == 0 && !p.Partitioned && math.Pow(loss, float64(p.Sent)) > 0.01
	if !s.hasTarget || p.Sent < minProbes || allLostByChance {
		p.Verdict = None
		return
	}
	tolerance := planetapi.Tolerance(target) + jitter // the median of a few probes varies with the jitter
	if s.local {
		tolerance = maxLocal
	}
	within := func(rtt, tolerance time.Duration) bool {
		tooFast := rtt < target-tolerance
		tooSlow := rtt > target+tolerance+s.queue && t.Mode != planetapi.Add // Add puts the real path, which is unknown here, on top
		return !tooFast && !tooSlow
	}
	slices.SortFunc(samples, func(a, b sidecar.Sample) int { return a.Sent.Compare(b.Sent) })
	probeTolerance := tolerance + 2*jitter + max(maxLocal, target/10) // for a single probe
	var deviantStretch bool
	p.Deviant, deviantStretch = countBad(samples, func(x sidecar.Sample) bool {
		deviant := x.RTT > 0 && !within(x.RTT, probeTolerance)
		if deviant {
			p.WorstMs = max(p.WorstMs, milliseconds((x.RTT - target).Abs()))
		}
		if t.Observe != nil && x.RTT > 0 && !p.Partitioned {
			t.Observe(p, x, deviant)
		}
		return deviant
	})
	medianOutside := answered && !within(median, tolerance)
	manyDeviant := p.Deviant >= max(minDeviant, p.Sent/10+1) // more than a tenth
	p.Delayed = medianOutside || deviantStretch || manyDeviant

	_, outage := countBad(samples, func(x sidecar.Sample) bool { return x.RTT == 0 })
	unplannedOutage := outage && loss == 0
	expected := loss * float64(p.Sent)
	// allowed is by how many probes the loss may differ from expected. The first term is a few probes, or 0.5 % of all probes.
	// The second term is four standard deviations of the binomial distribution, widened for loss in bursts.
	allowed := max(minDeviant-1, float64(p.Sent)/200) + 4*math.Sqrt(expected*(1-loss)*2*max(0.5, s.there.Burst, s.back.Burst))
	lossOutside := float64(lost) < expected-allowed || float64(lost) > expected+allowed
	p.Lossy = lossOutside || unplannedOutage || median == 0

	if p.Partitioned { // the only fault of a partition is a reply
		p.Lossy = answered
		p.Delayed = false
	}
	p.Verdict = OK
	if p.Lossy || p.Delayed {
		p.Verdict = Outside
	}
}

// countBad returns how many samples are bad. stretch reports that at least minDeviant samples in a row were bad, and that
// they span maxStretch or more. The samples are sorted by time, and bad is called once for each sample.
func countBad(samples []sidecar.Sample, bad func(sidecar.Sample) bool) (n int, stretch bool) {
	first := 0 // the index at which the current row of bad samples begins
	for i, s := range samples {
		if !bad(s) {
			first = i + 1
			continue
		}
		n++
		inRow := i - first + 1
		if inRow >= minDeviant && s.Sent.Sub(samples[first].Sent) >= maxStretch {
			stretch = true
		}
	}
	return n, stretch
}

func milliseconds(d time.Duration) float64 {
	return textfmt.InMilliseconds(d.Truncate(time.Microsecond))
}
