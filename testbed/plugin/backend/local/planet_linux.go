package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/enforcer"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/podshaper"
	"github.com/planetmesh/planetmesh/testbed/report"
)

// emulator implements backend.Network. It does the work of the controller and of the node agent.
//
// The emulator keeps the Planet in memory, in place of an API server. CreatePlanet and SetTimeline only change its spec.
// The goroutine enforce passes the spec to the enforcer, the same code that a cluster's node agent uses. The enforcer gives
// each pod a shaper, which delays and drops the pod's packets. enforce then writes the outcome into the Planet's status.
type emulator struct {
	wake     chan struct{} // tells enforce that the spec has changed
	inEffect chan struct{} // closed once all pods have their shapers

	state   state // guards all below
	created bool  // true from CreatePlanet until the run is closed
	planet  planetapi.Planet
}

// newEmulator returns an emulator whose Planet is not created yet. rendered is nil for a run without a Planet.
func newEmulator(rendered *planetapi.Planet) *emulator {
	e := &emulator{wake: make(chan struct{}, 1), inEffect: make(chan struct{})}
	if rendered != nil {
		e.planet = *rendered
	}
	return e
}

func (e *emulator) CreatePlanet(context.Context) error {
	e.changeSpec(func() { e.created = true })
	return nil
}

func (e *emulator) SetTimeline(_ context.Context, start time.Time, partitions []planetapi.Partition) error {
	e.changeSpec(func() {
		e.planet.Spec.StartTime = start
		e.planet.Spec.Partitions = partitions
	})
	return nil
}

// changeSpec calls f under the lock, increments the Planet's generation, and wakes enforce.
func (e *emulator) changeSpec(f func()) {
	e.state.change(func() {
		f()
		e.planet.Metadata.Generation++
	})
	select {
	case e.wake <- struct{}{}:
	default: // a wake-up is pending already
	}
}

func (e *emulator) Planet(context.Context) (*planetapi.Planet, error) {
	e.state.Lock()
	defer e.state.Unlock()
	if !e.created {
		return nil, kubeobj.ErrNotFound
	}
	return new(e.planet), nil
}

func (e *emulator) WatchPlanet(ctx context.Context, changed func(planetapi.Planet)) error {
	return e.state.watch(ctx, func() {
		if p, err := e.Planet(ctx); err == nil {
			changed(*p)
		}
	})
}

// enforce shapes the traffic between the pods, from CreatePlanet until ctx ends. It applies the Planet after each change
// of the spec and whenever the enforcer asks for it, and then updates the status.
// It fails if the kernel refuses the first rules. A later problem only makes the status Degraded.
// namespaces is the directory with the files of the pods' network namespaces.
func (e *emulator) enforce(ctx context.Context, namespaces string, pods []planetapi.Pod) error {
	// The enforcer logs only errors of Close, after which the namespaces end anyway.
	shapers := enforcer.New(nodeName, podshaper.NewNamespaces(namespaces), nil, slog.New(slog.DiscardHandler))
	defer shapers.Close()
	releasePods := sync.OnceFunc(func() { close(e.inEffect) })
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-e.wake:
		case <-again:
		}
		p, err := e.Planet(ctx)
		if err != nil { // the Planet is not created yet
			continue
		}
		// The enforcer reads the pods and the start time from the status, which a controller would write on a cluster.
		generation := p.Metadata.Generation
		p.Status = planetapi.Status{ObservedGeneration: generation, Revision: generation, Pods: pods, StartTime: cmp.Or(p.Spec.StartTime, p.Status.StartTime)}
		applied, next := shapers.Apply(p, time.Now())
		status := completeStatus(p.Status, applied, shapers.Counters())
		e.state.change(func() { e.planet.Status = status })
		// A start time shows that the Planet has been in effect, so the pods' programs may start.
		if !status.StartTime.IsZero() {
			releasePods()
		} else if applied != nil && applied.Problem != "" {
			return errors.New(applied.Problem)
		}
		if applied != nil {
			again = time.After(time.Until(next))
		}
	}
}

// completeStatus completes a status with the report of the enforcer. applied is nil if there is nothing to enforce.
// Unless the spec has a start time, the timeline starts when the enforcer first applies the Planet without a problem.
func completeStatus(s planetapi.Status, applied *report.Planet, counters planetapi.Counters) planetapi.Status {
	s.Nodes = []planetapi.Node{{Name: nodeName, Counters: counters}}
	if applied == nil {
		s.State = planetapi.Ended
		s.Message = "the duration is over, and traffic is unshaped"
		return s
	}
	s.State = planetapi.Pending
	if applied.Revision == s.Revision && applied.Problem == "" { // the enforcer has applied the current spec
		s.State = planetapi.Active
		s.StartTime = cmp.Or(s.StartTime, time.Now().UTC().Truncate(time.Millisecond))
		s.InEffect = fmt.Sprintf("%d/%[1]d", len(s.Pods))
		s.Pods = slices.Clone(s.Pods)
		for i := range s.Pods {
			s.Pods[i].InEffect = true
		}
	}
	if problem := cmp.Or(applied.Problem, applied.Overload); problem != "" {
		s.State = planetapi.Degraded
		s.Message = problem
		s.Nodes[0].Problem = problem
	}
	return s
}
