package runner

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/backend"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/timeline"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// planetState changes the Planet of a run, and follows its status. Without a Planet it does nothing.
type planetState struct {
	network backend.Network
	run     *manifest.Run
	record  *results.Record

	created    bool
	createdAt  time.Time
	generation int64 // that our own changes have given it
	status     planetapi.Status
	applied    []time.Time                   // when each generation was first seen in effect on all nodes
	counted    map[string]planetapi.Counters // the last counters of each node
	total      planetapi.Counters            // on the timeline
	degraded   bool
	countedAt  map[string]time.Time // when the counters of each node last grew
	periods    []period
}

// period has the packets that a node released between two of its reports.
type period struct {
	node          string
	from, to      time.Time
	packets, late int64
}

func (p *planetState) create(ctx context.Context) error {
	if p.created || p.run.Planet == nil {
		return nil
	}
	p.created, p.generation, p.counted = true, 1, map[string]planetapi.Counters{}
	p.createdAt = time.Now()
	p.countedAt = map[string]time.Time{}
	return p.network.CreatePlanet(ctx)
}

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

func (p *planetState) change(ctx context.Context, spec planetapi.Spec) error {
	network, _, err := spec.Compile()
	if err != nil {
		return err
	}
	if err := p.network.SetTimeline(ctx, spec.StartTime, spec.Partitions); err != nil {
		return err
	}
	p.generation, p.run.Planet.Spec, p.run.Network = p.generation+1, spec, network
	return nil
}

func (p *planetState) appliedAt(generation int64) (at time.Time, ok bool) {
	if int(generation) > len(p.applied) {
		return at, false
	}
	return p.applied[generation-1], true
}

// observe judges a state of the Planet, and describes it. Faults count once the timeline has started.
func (p *planetState) observe(planet planetapi.Planet, now time.Time) string {
	s, counts := planet.Status, false
	if planet.Metadata.Generation > p.generation {
		p.record.Find(manifest.Planet, "the Planet was changed during the run, so the pods did not have the timeline of the experiment; use spec.events")
	}
	started := !s.StartTime.IsZero() && now.After(s.StartTime)
	for _, n := range s.Nodes {
		last := p.counted[n.Name]
		if n.Packets > last.Packets {
			if from, known := p.countedAt[n.Name]; known && started {
				p.periods = append(p.periods, period{n.Name, from, now, n.Packets - last.Packets, max(0, n.Late-last.Late)})
			}
			p.countedAt[n.Name] = now
		}
		if p.counted[n.Name], counts = n.Counters, counts || n.Counters != (planetapi.Counters{}); started {
			p.total.Packets += max(0, n.Packets-last.Packets)
			p.total.Late += max(0, n.Late-last.Late)
		}
		p.total.Dropped += max(0, n.Dropped-last.Dropped)
	}
	// The counters judge an overload over the whole run, unless the agents are too old to have them.
	other := func(n planetapi.Node) bool {
		return n.Problem != "" && !strings.Contains(n.Problem, planetapi.Overload)
	}
	if s.State == planetapi.Degraded && counts && strings.Contains(s.Message, planetapi.Overload) && !slices.ContainsFunc(s.Nodes, other) {
		s.State = planetapi.Active
	}
	if s.State == planetapi.Degraded && strings.Contains(s.Message, planetapi.Silent) {
		// Agents cannot report while the API server is down. Counters, probes and the last state show an agent that hung.
		p.record.Note("an agent did not report for a time, as after an outage of the API server")
	} else if s.State == planetapi.Degraded && started && !p.degraded {
		p.degraded = true
		p.record.Find(manifest.Planet, "the Planet was not in effect at %.0f s: %s", now.Sub(s.StartTime).Seconds(), s.Message)
	}
	for s.State == planetapi.Active && int64(len(p.applied)) < min(s.ObservedGeneration, p.generation) {
		p.applied = append(p.applied, now)
	}
	p.status = s
	return strings.TrimSpace(fmt.Sprintf("%s, generation %d, packets %d, late %d, dropped %d %s", s.State, s.ObservedGeneration, p.total.Packets, p.total.Late, p.total.Dropped, s.Message))
}

// judge completes the record at the end of the run, which is a time of the timeline.
func (p *planetState) judge(end time.Duration, judged bool, pods []timeline.Pod) {
	r, status := p.record, p.status
	status.Pods, status.Services = nil, nil
	r.Planet, r.Agents, r.Events = &status, p.total, p.run.Network.Events(end)
	if c := p.total; c.Dropped > 0 {
		r.Find(manifest.Loss, "the agents dropped %d packets that they could not hold; set a rate, or use fewer pods on a node", c.Dropped)
	}
	if p.run.Network.Ended(end) {
		r.Find(manifest.Delay, "the Planet's duration of %s ended during the run, and traffic was unshaped afterwards", p.run.Planet.Spec.Duration)
	}
	for i, link := range p.run.Written.Links { // a planet file may well be longer than a run
		if at, _ := textfmt.ParseDuration(link.At); at > end {
			r.Find(manifest.Event, "the Planet's links[%d] at %v did not take place: the run ended before it; raise spec.duration", i, at)
		}
	}
	for i, partition := range p.run.Planet.Spec.Partitions {
		at, _ := textfmt.ParseDuration(partition.At) // Compile has checked it
		has := func(inside bool) bool {
			return slices.ContainsFunc(pods, func(p timeline.Pod) bool {
				return p.Site != "" && (slices.Contains(partition.Sites, p.Site) || slices.Contains(partition.Pods, p.ID)) == inside
			})
		}
		if !has(true) || !has(false) {
			r.Find(manifest.Event, "the partition of %s at %v separated no pods; a partition needs pods on both sides", strings.Join(slices.Concat(partition.Sites, partition.Pods), " "), at)
		} else if i >= len(p.run.Written.Partitions) {
			continue // judgeEvents has the others
		} else if at >= end {
			r.Find(manifest.Event, "the Planet's partitions[%d] at %v did not take place: the run ended before it; raise spec.duration", i, at)
		} else if ready := r.Started.Add(time.Duration(r.Metrics[results.ReadySeconds] * float64(time.Second))).Sub(status.StartTime); !judged && at > 0 && at < ready {
			r.Find(manifest.Event, "the Planet's partitions[%d] began at %v, and the pods were ready only at %v; with apiVersion %s, the timeline waits for them",
				i, at, ready.Round(time.Second), manifest.APIVersion)
		}
	}
}
