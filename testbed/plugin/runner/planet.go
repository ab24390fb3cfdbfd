package runner

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
)

// planetState changes the Planet of a run, and follows its status. Without a Planet it does nothing.
//
// Kubernetes raises the Planet's generation with each change of its spec. planetState counts its own changes in the same way.
// That shows when each change is in effect, and whether another client has changed the Planet.
type planetState struct {
	network backend.Network
	run     *manifest.Run
	record  *results.Record

	created    bool
	createdAt  time.Time
	generation int64                         // the generation that the runner's own changes have given the Planet
	status     planetapi.Status              // the last status
	applied    []time.Time                   // when each generation, from 1, was first seen in effect on all nodes
	counted    map[string]planetapi.Counters // the last packet counters of each node's agent
	total      planetapi.Counters            // the sum over all nodes: Packets and Late on the timeline, and Dropped from the beginning
	degraded   bool                          // the record has the finding that the Planet was Degraded
	countedAt  map[string]time.Time          // when the packet counter of each node last grew
	periods    []period                      // on the timeline, for the disturbance
}

// period has the number of delayed packets that a node released between two of its reports, and how many of them were late.
type period struct {
	node          string
	from, to      time.Time
	packets, late int64
}

// create creates the Planet, unless the run has none or the Planet has been created already.
func (p *planetState) create(ctx context.Context) error {
	if p.created || p.run.Planet == nil {
		return nil
	}
	p.created = true
	p.generation = 1
	p.counted = map[string]planetapi.Counters{}
	p.createdAt = time.Now()
	p.countedAt = map[string]time.Time{}
	return p.network.CreatePlanet(ctx)
}

// begin starts the Planet's timeline at a time.
func (p *planetState) begin(ctx context.Context, start time.Time) error {
	if !p.created {
		return nil
	}
	spec := p.run.Planet.Spec
	spec.StartTime = start.UTC()
	return p.change(ctx, spec)
}

// partition adds a partition, and returns the generation that has it.
func (p *planetState) partition(ctx context.Context, added planetapi.Partition) (generation int64, err error) {
	spec := p.run.Planet.Spec
	spec.Partitions = append(slices.Clip(spec.Partitions), added)
	err = p.change(ctx, spec)
	return p.generation, err
}

// change sends the start time and the partitions of spec to the back end. If that succeeds, spec becomes the spec of the run.
func (p *planetState) change(ctx context.Context, spec planetapi.Spec) error {
	network, _, err := spec.Compile()
	if err != nil {
		return err
	}
	if err := p.network.SetTimeline(ctx, spec.StartTime, spec.Partitions); err != nil {
		return err
	}
	p.generation++
	p.run.Planet.Spec = spec
	p.run.Network = network
	return nil
}

// appliedAt returns when a generation was first seen in effect. ok is false if that has not been seen.
func (p *planetState) appliedAt(generation int64) (at time.Time, ok bool) {
	if int(generation) > len(p.applied) {
		return at, false
	}
	return p.applied[generation-1], true
}

// observe takes a new state of the Planet: it adds up the counters, records faults, and notes which generations are in
// effect. It returns a line for cluster.log. A Degraded state counts only once the timeline has started.
func (p *planetState) observe(planet planetapi.Planet, now time.Time) string {
	s := planet.Status
	if planet.Metadata.Generation > p.generation {
		p.record.AddFinding(manifest.Planet,
			"the Planet was changed during the run, so the pods did not have the timeline of the experiment; use spec.events")
	}
	started := !s.StartTime.IsZero() && now.After(s.StartTime)
	p.addCounters(s.Nodes, now, started)
	// An agent that cannot keep up makes the Planet Degraded. If that is the only problem, the Planet counts as Active here,
	// because the counters of late and dropped packets judge an overload over the whole run. Old agents have no such counters.
	hasCounters := slices.ContainsFunc(s.Nodes, func(n planetapi.Node) bool { return n.Counters != (planetapi.Counters{}) })
	hasOtherProblem := func(n planetapi.Node) bool {
		return n.Problem != "" && !strings.Contains(n.Problem, planetapi.Overload)
	}
	onlyOverloaded := strings.Contains(s.Message, planetapi.Overload) && !slices.ContainsFunc(s.Nodes, hasOtherProblem)
	if s.State == planetapi.Degraded && hasCounters && onlyOverloaded {
		s.State = planetapi.Active
	}
	if s.State == planetapi.Degraded && strings.Contains(s.Message, planetapi.Silent) {
		// This is only a note, because agents cannot report while the API server is down.
		// An agent that really hung shows in the counters, in the probes and in the last state.
		p.record.Note("an agent did not report for a time, as after an outage of the API server")
	} else if s.State == planetapi.Degraded && started && !p.degraded {
		p.degraded = true
		p.record.AddFinding(manifest.Planet, "the Planet was not in effect at %.0f s: %s", now.Sub(s.StartTime).Seconds(), s.Message)
	}
	// A status may skip generations. All generations up to the observed generation are in effect.
	for s.State == planetapi.Active && int64(len(p.applied)) < min(s.ObservedGeneration, p.generation) {
		p.applied = append(p.applied, now)
	}
	p.status = s
	return strings.TrimSpace(fmt.Sprintf("%s, generation %d, packets %d, late %d, dropped %d %s", s.State, s.ObservedGeneration, p.total.Packets, p.total.Late, p.total.Dropped, s.Message))
}

// addCounters adds to p.total and p.periods what the counters of the nodes have gained since the previous status.
// started says that the timeline has started. The counters of a restarted agent begin at 0, so a decrease counts as no gain.
func (p *planetState) addCounters(nodes []planetapi.Node, now time.Time, started bool) {
	for _, n := range nodes {
		last := p.counted[n.Name]
		if n.Packets > last.Packets {
			if from, known := p.countedAt[n.Name]; known && started {
				p.periods = append(p.periods, period{n.Name, from, now, n.Packets - last.Packets, max(0, n.Late-last.Late)})
			}
			p.countedAt[n.Name] = now
		}
		p.counted[n.Name] = n.Counters
		if started {
			p.total.Packets += max(0, n.Packets-last.Packets)
			p.total.Late += max(0, n.Late-last.Late)
		}
		p.total.Dropped += max(0, n.Dropped-last.Dropped)
	}
}

// judge copies the Planet's status, counters and events into the record. It adds findings for dropped packets, and for
// the parts of the Planet's timeline that did not take place. end is the time of the timeline at which the run ended,
// and judged is Experiment.Judged.
func (p *planetState) judge(end time.Duration, judged bool, pods []timeline.Pod) {
	r, status := p.record, p.status
	status.Pods, status.Services = nil, nil
	r.Planet = &status
	r.Agents = p.total
	r.Events = p.run.Network.Events(end)
	if c := p.total; c.Dropped > 0 {
		r.AddFinding(manifest.Loss, "the agents dropped %d packets that they could not hold; set a rate, or use fewer pods on a node", c.Dropped)
	}
	if p.run.Network.Ended(end) {
		r.AddFinding(manifest.Delay, "the Planet's duration of %s ended during the run, and traffic was unshaped afterwards",
			p.run.Planet.Spec.Duration)
	}
	// Written is the Planet as the experiment file has it. Links from a separate planet file may well outlast a run.
	for i, link := range p.run.Written.Links {
		if at, _ := textfmt.ParseDuration(link.At); at > end { // Compile has checked the text
			r.AddFinding(manifest.Event, "the Planet's links[%d] at %v did not take place: the run ended before it; raise spec.duration", i, at)
		}
	}
	// When all pods were ready, on the timeline. Only version v1alpha1 starts its timeline without waiting for that.
	ready := r.Started.Add(time.Duration(r.Metrics[results.ReadySeconds] * float64(time.Second))).Sub(status.StartTime)
	for i, partition := range p.run.Planet.Spec.Partitions {
		at, _ := textfmt.ParseDuration(partition.At) // Compile has checked the text
		if !separates(partition, pods) {
			r.AddFinding(manifest.Event, "the partition of %s at %v separated no pods; a partition needs pods on both sides",
				strings.Join(slices.Concat(partition.Sites, partition.Pods), " "), at)
		} else if i >= len(p.run.Written.Partitions) {
			continue // an event has added this partition, and judgeEvents checks its time
		} else if at >= end {
			r.AddFinding(manifest.Event, "the Planet's partitions[%d] at %v did not take place: the run ended before it; raise spec.duration", i, at)
		} else if !judged && at > 0 && at < ready {
			r.AddFinding(manifest.Event,
				"the Planet's partitions[%d] began at %v, and the pods were ready only at %v; with apiVersion %s, the timeline waits for them",
				i, at, ready.Round(time.Second), manifest.APIVersion)
		}
	}
}

// separates reports whether a partition has pods of the Planet on both of its sides.
func separates(partition planetapi.Partition, pods []timeline.Pod) bool {
	var inside, outside bool
	for _, p := range pods {
		switch {
		case p.Site == "":
		// The pod is not in the Planet.
		case slices.Contains(partition.Sites, p.Site) || slices.Contains(partition.Pods, p.ID):
			inside = true
		default:
			outside = true
		}
	}
	return inside && outside
}
