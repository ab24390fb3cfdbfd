package manifest

import (
	"fmt"
	"io"
	"strings"

	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
)

// This file writes the text whose SHA-256 is Checked.Hash. The text is a stored format: a results directory resumes only
// with the same hash, so every release must write the same text for the same file. Its words are therefore literals, even
// where they look like the names of Go types, and no struct is printed as a whole.
// A new feature enters the text only if the experiment uses that feature.

func (e *Experiment) hashHeader(w io.Writer) {
	fmt.Fprintf(w, "%s %s\n%s", e.Name, e.Duration, e.hashMark)
}

// hashRun writes the run of one combination of parameters.
func (e *Experiment) hashRun(w io.Writer, values Values, r *Run) {
	fmt.Fprintf(w, "%q%s", map[string]string(values), r.Lists())
	if e.Judged {
		fmt.Fprint(w, planText(r.Plan))
	}
	for _, workload := range r.Workloads {
		var scrapes []string
		for _, s := range workload.Scrapes {
			scrapes = append(scrapes, fmt.Sprintf("{%d %s %s %v}", s.Port, s.Path, s.Interval, s.Metrics))
		}
		if len(scrapes) > 0 || len(e.entrypoints) > 0 {
			fmt.Fprint(w, scrapes, workload.Commands)
		}
	}
	var captures []string
	for _, c := range r.Captures {
		captures = append(captures, fmt.Sprintf("{%s %d}", c.Pods, c.SnapLength))
	}
	if len(captures) > 0 {
		fmt.Fprint(w, captures)
	}
}

func planText(p timeline.Plan) string {
	events := "(nil)"
	if len(p.Events) > 0 {
		var texts []string
		for _, e := range p.Events {
			texts = append(texts, eventText(e))
		}
		events = "{" + strings.Join(texts, ", ") + "}"
	}
	return fmt.Sprintf("timeline.Plan{Seed:%d, Barriers:%#v, Events:[]timeline.Event%s}", p.Seed, p.Barriers, events)
}

func eventText(e timeline.Event) string {
	text := fmt.Sprintf("timeline.Event{Action:%q, For:%d, After:%q, When:%q, At:%d, Every:%d, Until:%d, "+
		"Pods:%q, Site:%q, Metric:%q, Count:%d}",
		e.Action, e.For, e.After, e.When, e.At, e.Every, e.Until, e.Pods, e.Site, e.Metric, e.Count)
	if e.Periodic || e.Direction != "" || e.TimeTo != "" {
		text += fmt.Sprintf("%t %q %q", e.Periodic, e.Direction, e.TimeTo)
	}
	return text
}
