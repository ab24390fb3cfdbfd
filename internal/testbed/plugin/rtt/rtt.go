// Package rtt compares the round-trip times between pods with the targets of their Planet.
package rtt

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/testbed/sidecar"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/planet"
)

// Pod is a pod and the probes that it has sent.
type Pod struct {
	Name, Location string
	ID             string // the name by which partitions know the pod, if that is not Name
	Address        netip.Addr
	Samples        []sidecar.Sample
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

// Explain says what is wrong with the loss, or else with the RTT, of a pair that is outside the tolerance.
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

// Timeline is the target. The zero value has none.
type Timeline struct {
	Network *planetapi.Network
	Mode    planetapi.DelayMode
	Start   time.Time
	End     time.Time // later probes do not count; zero: all count
	// Observe, if set, gets each answered probe that has a target.
	Observe func(p *Pair, s sidecar.Sample, deviant bool)
}

// margin is the time before and after a change of the timeline whose probes do not count: they may have met either
// setting, and the clocks of nodes differ.
const margin = 250 * time.Millisecond

// latest is later than any real probe. Times come from pods, and a timeline may not have started.
const latest = 50 * 365 * 24 * time.Hour

// minProbes is the fewest that give a verdict.
const minProbes = 3

// setting is a pair of pods, by their indexes, and its target.
type setting struct {
	a, b        int
	there, back planet.Link
	hasTarget   bool
	local       bool          // the pods share a site that has no link to itself
	queue       time.Duration // the longest that host rates and reordering may hold a probe and its reply
}

type probe struct {
	a, b int
	sidecar.Sample
}

// Compare returns an entry for each pair of pods and each setting of their link.
func Compare(t Timeline, pods []Pod) []Pair {
	samples, first := map[setting][]sidecar.Sample{}, map[setting]time.Duration{}
	steps := t.byStep(pods)
	for _, step := range slices.Sorted(maps.Keys(steps)) {
		var links planet.Table
		var next time.Duration
		sides := make([]planetapi.Side, len(pods))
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
			if links != nil && from != "" && to != "" {
				if !sides[p.a].Reaches(sides[p.b]) || !sides[p.b].Reaches(sides[p.a]) { // a probe needs both directions
					s.there = planet.Link{Loss: 1}
					s.back = s.there
					s.hasTarget = true
				}
				s.local = from == to && s.there == planet.Link{} && t.Mode != planetapi.Add
				s.queue, s.hasTarget = t.Network.Queue(from, to, s.there)+t.Network.Queue(to, from, s.back), s.hasTarget || s.local
			}
			if next != 0 && p.Sent.Sub(t.Start)+s.there.Delay+s.back.Delay+margin > next {
				continue
			}
			if samples[s] == nil {
				first[s] = step
			}
			samples[s] = append(samples[s], p.Sample)
		}
	}
	pairs := []Pair{}
	var lossless []int
	for _, s := range slices.SortedFunc(maps.Keys(samples), func(x, y setting) int { return cmp.Or(x.a-y.a, x.b-y.b, cmp.Compare(first[x], first[y])) }) {
		p := Pair{From: pods[s.a].Name, To: pods[s.b].Name, FromLocation: pods[s.a].Location, ToLocation: pods[s.b].Location, AtSeconds: first[s].Seconds()}
		p.evaluate(s, t, samples[s])
		if s.hasTarget && s.there.Loss == 0 && s.back.Loss == 0 && !p.Lossy {
			lossless = append(lossless, len(pairs))
		}
		pairs = append(pairs, p)
	}
	judgeTotalLoss(pairs, lossless)
	return pairs
}

// judgeTotalLoss adds up the pairs with some indexes, whose target is no loss. Among many pods, a single pair has too
// few probes to show a loss of some percent.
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

// byStep sorts the probes by the step of the timeline in which they were sent.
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
			if t.Network != nil {
				at := s.Sent.Sub(t.Start)
				step, _ = t.Network.Step(min(at, latest))
				known = known && at >= step+margin && at < latest
			}
			if known && to != from && (t.End.IsZero() || !s.Sent.After(t.End)) {
				steps[step] = append(steps[step], probe{min(from, to), max(from, to), s})
			}
		}
	}
	return steps
}

// The tolerances beside planetapi.Tolerance.
const (
	maxLocal   = 5 * time.Millisecond // the RTT between pods of one site
	minDeviant = 5                    // probes; fewer are no fault
	maxStretch = 2 * time.Second      // in which all probes are deviant, or all are lost
)

func (p *Pair) evaluate(s setting, t Timeline, samples []sidecar.Sample) {
	target, jitter := s.there.Delay+s.back.Delay, s.there.Jitter+s.back.Jitter
	median, lost := sidecar.Median(samples)
	loss := 1 - (1-s.there.Loss)*(1-s.back.Loss)
	p.TargetMs, p.RTTMs, p.Sent, p.Lost, p.Partitioned = milliseconds(target), milliseconds(median), len(samples), lost, loss == 1
	if !s.hasTarget || p.Sent < minProbes || median == 0 && !p.Partitioned && math.Pow(loss, float64(p.Sent)) > 0.01 {
		p.Verdict = None
		return
	}
	// The median of a few probes varies with the jitter. With Add, the real path comes on top, and is not known here.
	tolerance := planetapi.Tolerance(target) + jitter
	if s.local {
		tolerance = maxLocal
	}
	within := func(rtt, tolerance time.Duration) bool {
		return rtt >= target-tolerance && (rtt <= target+tolerance+s.queue || t.Mode == planetapi.Add)
	}
	slices.SortFunc(samples, func(a, b sidecar.Sample) int { return a.Sent.Compare(b.Sent) })
	var stretch bool
	p.Deviant, stretch = count(samples, func(x sidecar.Sample) bool {
		deviant := x.RTT > 0 && !within(x.RTT, tolerance+2*jitter+max(maxLocal, target/10))
		if deviant {
			p.WorstMs = max(p.WorstMs, milliseconds((x.RTT - target).Abs()))
		}
		if t.Observe != nil && x.RTT > 0 && !p.Partitioned {
			t.Observe(p, x, deviant)
		}
		return deviant
	})
	p.Delayed = median > 0 && !within(median, tolerance) || stretch || p.Deviant >= max(minDeviant, p.Sent/10+1)
	// Four standard deviations of the binomial distribution, widened for loss in bursts.
	_, outage := count(samples, func(x sidecar.Sample) bool { return x.RTT == 0 })
	expected := loss * float64(p.Sent)
	allowed := max(minDeviant-1, float64(p.Sent)/200) + 4*math.Sqrt(expected*(1-loss)*2*max(0.5, s.there.Burst, s.back.Burst))
	p.Lossy = float64(lost) < expected-allowed || float64(lost) > expected+allowed || outage && loss == 0 || median == 0
	if p.Partitioned {
		p.Lossy, p.Delayed = median > 0, false
	}
	if p.Verdict = OK; p.Lossy || p.Delayed {
		p.Verdict = Outside
	}
}

// count returns how many samples are bad, and whether at least minDeviant in a row were, for maxStretch or longer.
func count(samples []sidecar.Sample, bad func(sidecar.Sample) bool) (n int, stretch bool) {
	first := 0
	for i, s := range samples {
		if !bad(s) {
			first = i + 1
			continue
		}
		n, stretch = n+1, stretch || i-first+1 >= minDeviant && s.Sent.Sub(samples[first].Sent) >= maxStretch
	}
	return n, stretch
}

func milliseconds(d time.Duration) float64 {
	return textfmt.InMilliseconds(d.Truncate(time.Microsecond))
}
