package results

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
)

// Stopwatch measures the time from an event to the next sample of a metric other than 0.
type Stopwatch struct {
	Metric    string  `json:"metric"`
	AtSeconds float64 `json:"atSeconds"`
	// The samples of the pods in Except do not count for ForSeconds, or at all if that is 0. A leader that is cut off
	// may go on reporting that it leads.
	Except     []string `json:"except,omitempty"`
	ForSeconds float64  `json:"forSeconds,omitempty"`
}

// reading is a Stopwatch, and the earliest sample that stops it.
type reading struct {
	*Stopwatch
	pod int // its index, or -1
	at  float64
}

// readings has the stopwatches of each metric, in the order of their events.
type readings map[string][]reading

func newReadings(stopwatches []*Stopwatch) readings {
	all := readings{}
	for _, s := range stopwatches {
		if s != nil { // run.json is a file of the user
			all[s.Metric] = append(all[s.Metric], reading{s, -1, math.Inf(1)})
		}
	}
	for _, list := range all {
		slices.SortStableFunc(list, func(a, b reading) int { return cmp.Compare(a.AtSeconds, b.AtSeconds) })
	}
	return all
}

// offer gives a sample of a pod to the last event before it. An earlier event gets no time that a later event has lengthened.
func (all readings) offer(pod int, name string, s sample) {
	list := all[s.metric]
	next, _ := slices.BinarySearchFunc(list, s.at, func(r reading, at float64) int { return cmp.Compare(r.AtSeconds, at) })
	if next == 0 || !s.timed || s.value == 0 {
		return
	}
	r := &list[next-1]
	lasts := r.ForSeconds == 0 || s.at < r.AtSeconds+r.ForSeconds
	if s.at < r.at && !(lasts && slices.Contains(r.Except, name)) {
		r.pod, r.at = pod, s.at
	}
}

// finish passes each time to add, as a sample of the pod that stopped the stopwatch, and warns of the other events.
func (all readings) finish(r *Record, add func(pod int, s sample)) {
	for _, metric := range slices.Sorted(maps.Keys(all)) {
		missing := 0
		for _, one := range all[metric] {
			if one.pod < 0 {
				missing++
				continue
			}
			add(one.pod, sample{manifest.TimeTo(metric), math.Round((one.at-one.AtSeconds)*1e6) / 1e3, true, one.AtSeconds})
		}
		if missing > 0 {
			r.warn("", "%s lacks its longest times: after %d of %d events, no sample of %s with a time came before the next event or the end",
				manifest.TimeTo(metric), missing, len(all[metric]), metric)
		}
	}
}
