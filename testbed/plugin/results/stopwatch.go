package results

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// Stopwatch measures the time from an event to the next sample of a metric other than 0.
// For example, it measures how long after the kill of a leader any pod reports leader=1.
type Stopwatch struct {
	Metric    string  `json:"metric"`
	AtSeconds float64 `json:"atSeconds"`
	// Except names the pods that the event has hit, because a leader that is cut off may go on reporting that it leads.
	// Their samples cannot stop the stopwatch during the first ForSeconds, or at any time if ForSeconds is 0.
	Except     []string `json:"except,omitempty"`
	ForSeconds float64  `json:"forSeconds,omitempty"`
}

// reading is a Stopwatch, and the earliest sample that stops it.
type reading struct {
	*Stopwatch
	pod int     // the index of the pod that wrote the sample; -1 if there is no such sample yet
	at  float64 // the time of the sample, in seconds on the timeline
}

// readings has the stopwatches of each metric, in the order of their events.
type readings map[string][]reading

func newReadings(stopwatches []*Stopwatch) readings {
	all := readings{}
	for _, s := range stopwatches {
		if s != nil { // the user may have edited run.json, so an entry may be null
			all[s.Metric] = append(all[s.Metric], reading{s, -1, math.Inf(1)})
		}
	}
	for _, list := range all {
		slices.SortStableFunc(list, func(a, b reading) int { return cmp.Compare(a.AtSeconds, b.AtSeconds) })
	}
	return all
}

// offer lets a sample stop the stopwatch of the last event before the sample. pod and name are the index and the name of
// the sample's pod. The stopwatches of earlier events do not get the sample, because their time would include the later event.
func (all readings) offer(pod int, name string, s sample) {
	list := all[s.metric]
	next, _ := slices.BinarySearchFunc(list, s.at, func(r reading, at float64) int { return cmp.Compare(r.AtSeconds, at) })
	if next == 0 || !s.timed || s.value == 0 { // next is 0 if no event precedes the sample
		return
	}
	r := &list[next-1]
	eventLasts := r.ForSeconds == 0 || s.at < r.AtSeconds+r.ForSeconds
	if eventLasts && slices.Contains(r.Except, name) {
		return
	}
	if s.at < r.at {
		r.pod, r.at = pod, s.at
	}
}

// finish passes the time of each stopped stopwatch to add, as a sample of the pod that stopped it, at the time of the event.
// It warns of the stopwatches that no sample has stopped.
func (all readings) finish(r *Record, add func(pod int, s sample)) {
	for _, metric := range slices.Sorted(maps.Keys(all)) {
		missing := 0
		for _, one := range all[metric] {
			if one.pod < 0 {
				missing++
				continue
			}
			milliseconds := math.Round((one.at-one.AtSeconds)*1e6) / 1e3
			add(one.pod, sample{metric: manifest.TimeTo(metric), value: milliseconds, timed: true, at: one.AtSeconds})
		}
		if missing > 0 {
			r.warn("", "%s lacks its longest times: after %d of %d events, no sample of %s with a time came before the next event or the end",
				manifest.TimeTo(metric), missing, len(all[metric]), metric)
		}
	}
}
