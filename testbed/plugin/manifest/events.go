package manifest

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// Limits of the keys that planKeys lists.
const (
	maxEvents  = 1000
	maxScrapes = 16
	maxNames   = 100 // barriers, entry points, and the metrics of a scrape
)

// planKeys are the keys of an Experiment's spec whose values may refer to parameters. They make up the plan of a run:
// what happens on its timeline, and what is recorded. An event may have "at: $(params.delay)", for example.
// Parse therefore only stores the YAML nodes of these keys. For each run, readPlan replaces the references, reads the
// nodes, and checks the result against the workloads of that run.
var planKeys = []string{"seed", "barriers", "events", "scrape", "tcp", "captures"}

// Held is a start time in the far future. A Planet is created with this time if its timeline waits for the workload,
// and the runner sets the real time when the pods are ready.
var Held = time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC)

// resolveAction returns the action of an event in the timeline. Since v1alpha3, a partition that selects pods by name
// or by a metric cuts off only those pods. Every other partition cuts off whole sites.
func (e *Experiment) resolveAction(run *Run, event timeline.Event, field string) sidecar.Action {
	selectsPods := event.Pods != "" || event.Metric != ""
	if event.Action != timeline.Partition || !selectsPods {
		return event.Action
	}
	if e.isolatesPods {
		return timeline.Isolate
	}
	run.warn("%s: %s cuts off the whole sites of its pods; with apiVersion %s, it cuts off only the pods", e.file, field, APIVersion)
	return timeline.Partition
}

// readPlan reads the planKeys, with the values of the parameters, and checks them against the workloads.
func (e *Experiment) readPlan(run *Run, x *expander, repetition int) error {
	r := &yamldoc.Reader{Report: yamldoc.Report{File: e.file}}
	x.file = e.file
	plan := &run.Plan
	plan.Seed = repetition // unless spec.seed is set
	plan.Barriers = map[string]int{}
	read := e.planReaders(r, run)
	for _, key := range planKeys {
		if e.plan[key] == nil {
			continue
		}
		n, err := x.replaced(e.plan[key])
		if err != nil {
			return err
		}
		r.Place("spec."+key, n.Line)
		read[key](n, "spec."+key)
		needsSidecar := key == "barriers" || key == "scrape"
		if needsSidecar && !e.Sidecar {
			r.Fault("spec."+key, "this key needs the sidecar", "spec.sidecar: true")
		}
	}
	// Since v1alpha2, the Planet's timeline waits for the workload, and the Planet uses the run's seed unless it has its own.
	if run.Planet != nil && e.Judged {
		run.Planet.Spec.StartTime = Held
		run.Planet.Spec.Seed = cmp.Or(run.Planet.Spec.Seed, int64(plan.Seed))
	}
	return r.Err()
}

// planReaders returns the function that reads each of the planKeys into a run.
func (e *Experiment) planReaders(r *yamldoc.Reader, run *Run) map[string]yamldoc.Read {
	plan := &run.Plan
	return map[string]yamldoc.Read{
		"seed": yamldoc.Number(r, &plan.Seed, 1, 1<<31-1),
		"barriers": named(r, "lines such as \"loaded: 3\"", IsIdentifier, func(name string, n *yaml.Node, field string) {
			var pods int
			yamldoc.Number(r, &pods, 1, run.Pods())(n, field)
			if name == sidecar.StartBarrier {
				r.Fault(field, "the start of the timeline releases this barrier", "another name")
			}
			plan.Barriers[name] = pods
		}),
		"events": func(n *yaml.Node, field string) {
			r.List(n, field, "a list of events", maxEvents, func(n *yaml.Node, field string) {
				if event := readEvent(r, n, field); !r.Broken(field) {
					e.refuseUnless(e.studyKeys, r, field, "period", "direction", "timeTo")
					e.checkEvent(r, run, event, field)
					event.Action = e.resolveAction(run, event, field)
					e.checkFeasibleEvent(r, run, event, field)
					plan.Events = append(plan.Events, event)
				}
			})
		},
		"tcp": func(n *yaml.Node, field string) { readTCP(r, run, n, field) },
		"captures": func(n *yaml.Node, field string) {
			r.List(n, field, "a list of captures", maxNames, func(n *yaml.Node, field string) { readCapture(r, run, n, field) })
		},
		"scrape": func(n *yaml.Node, field string) {
			r.List(n, field, "a list of endpoints", maxScrapes, func(n *yaml.Node, field string) { readScrape(r, run, n, field) })
		},
	}
}

// named returns a reader for a mapping whose keys the user chooses. The reader calls read for each entry whose key is
// valid and is no repetition. want describes the entries in messages.
func named(r *yamldoc.Reader, want string, valid func(string) bool, read func(name string, n *yaml.Node, field string)) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		if !r.IsFreeMapping(n, want) || len(n.Content) > 2*maxNames {
			r.Fault(field, yamldoc.Describe(n), fmt.Sprintf("at most %d %s", maxNames, want))
			return
		}
		seen := map[string]bool{}
		for i := 0; i+1 < len(n.Content); i += 2 { // Content has keys and values in turn
			name := n.Content[i].Value
			path := yamldoc.Join(field, yamldoc.Short(name))
			r.Place(path, n.Content[i].Line)
			if !valid(name) || seen[name] {
				r.Fault(path, "invalid or repeated name", want)
				continue
			}
			seen[name] = true
			read(name, n.Content[i+1], path)
		}
	}
}

// TimeTo returns the name under which the results list the time from an event to the next sample of a metric.
// For an event with "timeTo: leader", the name is time_to_leader_ms.
func TimeTo(metric string) string { return "time_to_" + metric + "_ms" }

// readEvent reads an entry of spec.events, and applies the defaults.
func readEvent(r *yamldoc.Reader, n *yaml.Node, field string) (e timeline.Event) {
	var period time.Duration
	r.Mapping(n, field, "an event, such as {at: 30s, action: kill, pods: server}",
		yamldoc.Required("action", "kill, restart, pause, start or partition", yamldoc.Word(r, &e.Action, sidecar.Kill, sidecar.Restart, sidecar.Pause, sidecar.Start, timeline.Partition)),
		yamldoc.Optional("for", duration(r, &e.For, time.Millisecond)),
		yamldoc.Optional("after", r.Matched(&e.After, "a barrier", IsIdentifier)),
		yamldoc.Optional("when", r.Matched(&e.When, "a metric", IsIdentifier)),
		yamldoc.Optional("at", duration(r, &e.At, 0)),
		yamldoc.Optional("every", duration(r, &e.Every, 100*time.Millisecond)),
		yamldoc.Optional("period", duration(r, &period, 100*time.Millisecond)),
		yamldoc.Optional("until", duration(r, &e.Until, time.Second)),
		yamldoc.Optional("pods", r.Matched(&e.Pods, "the name of a workload, or WORKLOAD-INDEX", planetapi.IsLabelValue)),
		yamldoc.Optional("site", r.Matched(&e.Site, "a site", planetapi.IsLabelValue)),
		yamldoc.Optional("metric", r.Matched(&e.Metric, "a metric", IsIdentifier)),
		yamldoc.Optional("count", yamldoc.Number(r, &e.Count, 1, planetapi.MaxPods)),
		yamldoc.Optional("direction", yamldoc.Word(r, &e.Direction, planetapi.Ingress, planetapi.Egress)),
		yamldoc.Optional("timeTo", r.Matched(&e.TimeTo, "a metric with a short name", func(metric string) bool {
			return IsIdentifier(metric) && IsIdentifier(TimeTo(metric))
		})),
	)
	if period > 0 && e.Every > 0 {
		r.Fault(field+".period", "the event has the key every too", "every for random times, or period for fixed times")
	}
	// The keys every and period share the field Every. Periodic tells the fixed times of period from the random times of every.
	if period > 0 {
		e.Every = period
		e.Periodic = true
	}
	if e.After == sidecar.StartBarrier {
		e.After = "" // the start of the timeline is the default trigger
	}
	if e.Every > 0 {
		e.Count = max(1, e.Count) // by default, an event that repeats chooses a single pod each time
	}
	return e
}

// checkEvent reports the first fault of an event: keys that contradict each other, or something that the experiment lacks.
// If the event has no such fault and acts on processes, checkEvent calls prepareForProcessEvent for the event's workloads.
func (e *Experiment) checkEvent(r *yamldoc.Reader, run *Run, event timeline.Event, field string) {
	concerned := slices.DeleteFunc(slices.Clone(run.Workloads), func(w Workload) bool { return !run.concerns(event, w) })
	actsOnProcesses := event.Action != timeline.Partition
	readsSamples := event.Metric != "" || event.When != "" || event.TimeTo != ""
	switch {
	case event.Pods == "" && event.Site == "" && event.Metric == "":
		r.Fault(field, "the event names no pods", "pods, site or metric")
	case len(concerned) == 0:
		r.Fault(field, "the event concerns no pod of the experiment", "the name of a workload or WORKLOAD-INDEX in pods, and a site that has pods in site")
	case event.After != "" && (event.When != "" || run.Plan.Barriers[event.After] == 0):
		r.Fault(field+".after", "no such barrier, or a second trigger", "a name in spec.barriers, and no key when")
	case event.Until > 0 && (event.Every == 0 || event.Until <= event.At):
		r.Fault(field+".until", "no repetition ends there", "the key every or period, and a later time than at")
	case event.For > 0 && (event.Action == sidecar.Start || event.Action == sidecar.Restart):
		r.Fault(field+".for", "this action has no duration", "kill, pause or partition")
	case event.Direction != "" && event.Action != timeline.Partition:
		r.Fault(field+".direction", "this action has no direction", "partition")
	case event.Metric != "" && event.Action == sidecar.Start:
		r.Fault(field+".metric", "a pod that is down has no samples", "pods or site")
	case event.Action == timeline.Partition && run.Planet == nil:
		r.Fault(field, "the experiment has no Planet", "a Planet, or spec.planetFile")
	case !e.Sidecar && (actsOnProcesses || readsSamples):
		r.Fault(field, "this event needs the sidecar", "spec.sidecar: true")
	case actsOnProcesses:
		for _, w := range concerned {
			prepareForProcessEvent(r, run, w, field)
		}
	}
}

// prepareForProcessEvent checks that each program of w has a supervisor, which carries out the event at field.
// It also removes the liveness and startup probes of w, because the kubelet would restart a program that the event has stopped.
func prepareForProcessEvent(r *yamldoc.Reader, run *Run, w Workload, field string) {
	for _, name := range w.Unsupervised {
		r.Fault(field, fmt.Sprintf("container %s of %s is not supervised", name, w.Name), ToSupervise)
	}
	for _, c := range w.programs() {
		if c["livenessProbe"] != nil || c["startupProbe"] != nil {
			delete(c, "livenessProbe")
			delete(c, "startupProbe")
			run.warn("%s: %s has no liveness and startup probes, because the kubelet would undo the events", w.source, w.Name)
		}
	}
}

// readScrape reads an entry of spec.scrape, which names an HTTP endpoint whose Prometheus metrics the sidecar polls.
// It adds the entry to the Scrapes of the named workload.
func readScrape(r *yamldoc.Reader, run *Run, n *yaml.Node, field string) {
	var pods string
	s := sidecar.Scrape{Path: "/metrics", Interval: time.Second, Metrics: map[string]string{}}
	const want = `lines such as "leader: etcd_server_is_leader"`
	r.Mapping(n, field, "an endpoint, such as {pods: etcd, port: 2379, metrics: {leader: etcd_server_is_leader}}",
		yamldoc.Required("pods", "the name of a workload", r.Matched(&pods, "the name of a workload", planetapi.IsLabelValue)),
		yamldoc.Required("port", "a TCP port", yamldoc.Number(r, &s.Port, 1, 65535)),
		yamldoc.Optional("path", r.Matched(&s.Path, "a path, such as /metrics", func(path string) bool { return strings.HasPrefix(path, "/") })),
		yamldoc.Optional("interval", duration(r, &s.Interval, 100*time.Millisecond)),
		yamldoc.Required("metrics", want, named(r, want, IsIdentifier, func(name string, n *yaml.Node, field string) {
			var selector string
			r.Matched(&selector, `NAME or NAME{LABEL="VALUE"}`, func(text string) bool {
				_, err := sidecar.ParseSelector(text)
				return err == nil
			})(n, field)
			s.Metrics[name] = selector
		})),
	)
	i := slices.IndexFunc(run.Workloads, func(w Workload) bool { return w.ShortName() == pods })
	if i >= 0 {
		run.Workloads[i].Scrapes = append(run.Workloads[i].Scrapes, s)
	} else if !r.Broken(field) {
		r.Fault(field+".pods", "no workload "+pods, "the name of a Job, Pod, StatefulSet or Deployment of the experiment")
	}
}
