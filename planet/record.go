package planet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

// Window is the longest time that one Survey covers.
const Window = 10 * time.Second

// Survey asks every gateway to measure the paths to all other sites. Its JSON form is stable.
type Survey struct {
	Probes int           `json:"probes,omitempty"`   // the number of probes to each gateway
	Gap    time.Duration `json:"gapNanos,omitempty"` // the time between two probes
	// Bandwidth asks for Series.Rate instead of round-trip times.
	Bandwidth bool `json:"bandwidth,omitempty"`
}

// Check validates the survey. A survey asks either for the bandwidth alone, or for probes that fit into a Window.
func (s Survey) Check() error {
	if s == (Survey{Bandwidth: true}) {
		return nil
	}
	if s.Bandwidth || s.Gap < 10*time.Millisecond || s.Probes < 1 || s.Probes > int(Window/s.Gap) {
		return fmt.Errorf("%d probes %v apart: want them 10ms or more apart, for up to %v", s.Probes, s.Gap, Window)
	}
	return nil
}

// Series is what one gateway measured towards a gateway of another site. Its JSON form is stable.
type Series struct {
	From string          `json:"from"`               // site
	To   string          `json:"to"`                 // site
	RTTs []time.Duration `json:"rttNanos,omitempty"` // of each probe; 0: lost
	MTU  int             `json:"mtu,omitempty"`      // as in Link
	Rate int64           `json:"rate,omitempty"`     // as in Link
}

// Findings are the results of a Survey. Their JSON form is stable.
type Findings struct {
	Series []Series `json:"series"`
	// Absent are the gateways that did not measure, each with the reason.
	Absent map[string]string `json:"absent,omitempty"`
}

// Recording configures Record.
type Recording struct {
	For       time.Duration // the length of the recording
	Gap       time.Duration // between two probes of a pair of gateways
	Bandwidth bool          // also measure the bandwidth, once, before the first probes
	// Progress, if not nil, is called after each Survey with the gateways that were absent from it.
	// soFar builds the planet recorded so far. An error ends the recording.
	Progress func(done time.Duration, absent map[string]string, soFar func() *Planet) error
}

// Record runs one Survey after another, and builds a planet from the results. The function measure, such as
// overlay.TestBed.Measure, has the gateways carry out a Survey. If Record fails or ctx ends, Record returns the error
// together with the planet so far. That planet is nil if nothing was measured.
func Record(ctx context.Context, measure func(context.Context, Survey) (Findings, error), o Recording) (*Planet, error) {
	if o.Gap < 10*time.Millisecond || o.Gap > min(o.For, Window) {
		return nil, fmt.Errorf("a probe every %v for %v: want one every 10ms to %v, and time for one", o.Gap, o.For, Window)
	}
	r := recorder{Recording: o, began: time.Now(), pairs: make(map[Pair]*history), rates: make(map[Pair]int64)}
	if o.Bandwidth {
		found, err := measure(ctx, Survey{Bandwidth: true})
		if err := cmp.Or(err, r.reportProgress(found)); err != nil {
			return nil, err
		}
		for _, s := range found.Series {
			// A site may have several gateways, and the fastest pair of gateways counts.
			r.rates[Pair{s.From, s.To}] = max(r.rates[Pair{s.From, s.To}], s.Rate)
		}
	}
	err := r.run(ctx, measure)
	return r.planet(), err
}

// recorder is the state of Record.
type recorder struct {
	Recording
	began time.Time
	done  time.Duration     // the time that the finished surveys cover
	pairs map[Pair]*history // the measurements so far; both directions share one history, under the sorted pair
	rates map[Pair]int64    // the highest bandwidth that was measured in each direction
}

// round is a Survey in progress. The next round starts while this round waits for its last replies.
type round struct {
	Survey
	ended chan struct{} // closed when found and err are set
	found Findings
	err   error
}

// run splits the probes of the recording into rounds of at most one Window, and starts each round when its first probe is
// due. At most two rounds are in progress at a time. run adds their results in the order in which the rounds began.
func (r *recorder) run(ctx context.Context, measure func(context.Context, Survey) (Findings, error)) error {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var open []*round // the rounds in progress, oldest first
	began := time.Now()
	all := int(r.For / r.Gap) // the number of probes to each gateway in the whole recording
	sent := 0                 // how many of them belong to rounds that have started
	for sent < all || len(open) > 0 {
		// A channel that stays nil disables its case of the select.
		var due <-chan time.Time
		var ended chan struct{}
		if sent < all && len(open) < 2 {
			due = time.After(time.Duration(sent)*r.Gap - time.Since(began))
		}
		if len(open) > 0 {
			ended = open[0].ended
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-due:
			next := &round{Survey: Survey{Probes: min(all-sent, int(Window/r.Gap)), Gap: r.Gap}, ended: make(chan struct{})}
			open = append(open, next)
			sent += next.Probes
			running.Go(func() {
				defer close(next.ended)
				next.found, next.err = measure(ctx, next.Survey)
			})
		case <-ended:
			if err := cmp.Or(ctx.Err(), open[0].err); err != nil {
				return err
			}
			if err := r.add(open[0]); err != nil {
				return err
			}
			open = open[1:]
		}
	}
	return nil
}

// add adds the findings of a round to the histories, and reports the progress. It fails if nothing has been measured so far.
func (r *recorder) add(ended *round) error {
	byPair := make(map[Pair][]Series)
	for _, s := range ended.found.Series {
		if len(s.RTTs) != ended.Probes {
			return fmt.Errorf("%d round trips from %q to %q: want %d", len(s.RTTs), s.From, s.To, ended.Probes)
		}
		pair := Pair{s.From, s.To}.sorted()
		byPair[pair] = append(byPair[pair], s)
	}
	for pair, series := range byPair {
		if r.pairs[pair] == nil {
			r.pairs[pair] = new(history)
		}
		r.pairs[pair].add(r.done, r.Gap, series)
	}
	r.done += time.Duration(ended.Probes) * r.Gap
	if err := r.reportProgress(ended.found); err != nil {
		return err
	}
	if len(r.pairs) == 0 {
		return errors.New("nothing was measured: want a mesh of two sites or more")
	}
	return nil
}

func (r *recorder) reportProgress(found Findings) error {
	if r.Progress == nil {
		return nil
	}
	return r.Progress(r.done, found.Absent, r.planet)
}

// planet builds the planet that has been recorded so far, or returns nil if nothing was measured.
func (r *recorder) planet() *Planet {
	if len(r.pairs) == 0 {
		return nil
	}
	p := &Planet{Duration: r.done, Note: fmt.Sprintf("recorded from %s on, with a probe every %v each way", r.began.UTC().Format(time.RFC3339), r.Gap)}
	names := make(map[string]bool)
	for _, pair := range slices.SortedFunc(maps.Keys(r.pairs), comparePairs) {
		names[pair.From], names[pair.To] = true, true
		for _, c := range r.pairs[pair].changes() {
			// Round trips give the same link for both directions. Only the rate is measured for each direction.
			there, back := c.Link, c.Link
			if c.Link != outage {
				there.Rate, back.Rate = r.rates[pair], r.rates[pair.reversed()]
			}
			p.Changes = append(p.Changes, bothWays(c.At, pair, there, back)...)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		p.Sites = append(p.Sites, Site{Name: name})
	}
	possiblePairs := len(names) * (len(names) - 1) / 2
	if missing := possiblePairs - len(r.pairs); missing > 0 {
		p.Note += fmt.Sprintf("; pairs of sites that were not measured, and that have no link here: %d", missing)
	}
	slices.SortStableFunc(p.Changes, func(a, b Change) int { return cmp.Compare(a.At, b.At) })
	return p
}
