package controller

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/testbed/report"
	"github.com/planetmesh/planetmesh/planet"
)

// namespace is all that the status of its Planets depends on.
type namespace struct {
	pods     []*pod           // the oldest first
	services []string         // cluster IPs
	agents   map[string]agent // that run, by node
	now      time.Time
	owners   map[string]string // the oldest Planet that selects each pod, by UID; assign fills it
}

// network is a compiled spec. It remembers what is expensive to compute for each status.
type network struct {
	*planetapi.Network
	err        error
	generation int64
	step       time.Duration
	pairsDown  int
	written    time.Time // when the status was last written
}

func compile(p *planetapi.Planet) *network {
	compiled, _, err := p.Spec.Compile()
	return &network{Network: compiled, err: err, generation: p.Metadata.Generation, step: -1}
}

// advance moves to a time of the timeline.
func (n *network) advance(elapsed time.Duration) {
	if step, _ := n.Step(elapsed); step != n.step {
		n.step, n.pairsDown = step, 0
		for _, link := range n.At(step) {
			if link.Loss == 1 {
				n.pairsDown++
			}
		}
	}
}

// status returns the next status of a Planet. Call it for the Planets of the namespace in the order of their age.
func (ns *namespace) status(p *planetapi.Planet, n *network) planetapi.Status {
	old := p.Status
	s := planetapi.Status{ObservedGeneration: p.Metadata.Generation, Revision: old.Revision, Nodes: ns.knownNodes(p)}
	continues := old.ObservedGeneration == s.ObservedGeneration || !p.Spec.StartTime.IsZero() // any other spec starts a new timeline
	if continues {
		s.StartTime, s.Interruptions = old.StartTime, old.Interruptions
	}
	if !s.StartTime.IsZero() {
		s.StartTime = cmp.Or(p.Spec.StartTime.UTC(), s.StartTime)
	}
	if n.err != nil { // stored while the webhook was not installed
		return conclude(s, old, ns.now, planetapi.Degraded, n.err.Error())
	}
	var problems []string
	s.Pods, problems = ns.assign(p, n.Sites())
	if s.Services = ns.services; len(s.Services) > planetapi.MaxServices {
		s.Services = s.Services[:planetapi.MaxServices]
		problems = append(problems, fmt.Sprintf("the namespace has more than %d cluster IPs", planetapi.MaxServices))
	}
	revise(&s, old, continues)
	n.advance(s.Elapsed(ns.now))
	s.Step, s.PairsDown = n.step.String(), n.pairsDown
	if n.Ended(n.step) {
		for i := range s.Pods {
			s.Pods[i].InEffect = false
		}
		s.InEffect = fmt.Sprintf("0/%d", len(s.Pods))
		return conclude(s, old, ns.now, planetapi.Ended, "the duration is over, and traffic is unshaped")
	}

	applied := ns.addReports(&s, p)
	inEffect := markInEffect(&s, applied)
	s.InEffect = fmt.Sprintf("%d/%d", inEffect, len(s.Pods))
	needed := max(1, p.Spec.MinPods)
	if s.StartTime.IsZero() && inEffect >= needed {
		s.StartTime = cmp.Or(p.Spec.StartTime.UTC(), ns.now.UTC().Truncate(time.Millisecond))
	}
	var behind []string
	for _, node := range s.Nodes {
		if node.Problem != "" {
			problems = append(problems, "node "+node.Name+": "+node.Problem)
		} else if revision, hasPods := applied[node.Name]; hasPods && revision < s.Revision {
			behind = append(behind, node.Name)
		}
	}
	switch {
	case len(problems) > 0:
		return conclude(s, old, ns.now, planetapi.Degraded, first(problems))
	case len(behind) > 0:
		return conclude(s, old, ns.now, planetapi.Pending, "waiting for the agent on "+first(behind))
	case s.StartTime.IsZero():
		return conclude(s, old, ns.now, planetapi.Pending, fmt.Sprintf("waiting for pods: %d of %d run", inEffect, needed))
	}
	return conclude(s, old, ns.now, planetapi.Active, remarks(s))
}

// revise numbers what has changed since the old status. Pods stay in effect if the timeline continues.
func revise(s *planetapi.Status, old planetapi.Status, continues bool) {
	previous := make(map[string]planetapi.Pod)
	if continues {
		for _, m := range old.Pods {
			previous[m.UID] = m
		}
	}
	if old.ObservedGeneration != s.ObservedGeneration || len(old.Pods) != len(s.Pods) || !slices.Equal(old.Services, s.Services) {
		s.Revision = old.Revision + 1
	}
	for i := range s.Pods {
		m := &s.Pods[i]
		if was := previous[m.UID]; was.Location == m.Location && was.NodeAddress == m.NodeAddress && slices.Equal(was.Addresses, m.Addresses) {
			m.Revision, m.InEffect = was.Revision, was.InEffect
		} else {
			s.Revision = old.Revision + 1
			m.Revision = s.Revision
		}
	}
}

// knownNodes returns the nodes that have had pods of a Planet, with their latest counters.
func (ns *namespace) knownNodes(p *planetapi.Planet) []planetapi.Node {
	nodes := slices.Clone(p.Status.Nodes)
	for i := range nodes {
		node := &nodes[i]
		node.Problem, node.Counters = "", cmp.Or(ns.agents[node.Name].Counters[p.Metadata.UID], node.Counters)
		if !slices.ContainsFunc(p.Status.Pods, func(m planetapi.Pod) bool { return m.Node == node.Name }) { // a restart interrupts nothing
			node.AgentStarted = cmp.Or(ns.agents[node.Name].Started, node.AgentStarted)
		}
	}
	return nodes
}

// addReports fills in what the agents report, and returns the revision that each node with pods enforces; 0 is none.
func (ns *namespace) addReports(s *planetapi.Status, p *planetapi.Planet) map[string]int64 {
	applied, nodes, slow := make(map[string]int64), make(map[string]planetapi.Node), make(map[planet.Pair]planetapi.SlowPair)
	for _, m := range s.Pods {
		applied[m.Node] = 0
	}
	for _, node := range s.Nodes {
		nodes[node.Name] = node
	}
	for _, name := range slices.Sorted(maps.Keys(applied)) {
		node := cmp.Or(nodes[name], planetapi.Node{Name: name})
		a, running := ns.agents[name]
		r, reported := a.Planets[p.Metadata.UID]
		switch {
		case !running:
			node.Problem = "the agent is not running, so traffic to its pods is unshaped"
		case !reported:
		case ns.now.Sub(a.Time) > report.Lifetime:
			node.Problem = planetapi.Silent + ", so traffic to its pods may be unshaped"
		default:
			if node.Problem = cmp.Or(r.Problem, r.Overload); r.Problem == "" {
				applied[name] = r.Revision
			}
			if !s.StartTime.IsZero() && !node.AgentStarted.IsZero() && !node.AgentStarted.Equal(a.Started) {
				s.Interruptions++
			}
			node.AgentStarted = a.Started
			for _, pair := range r.SlowPairs {
				if key := (planet.Pair{From: pair.From, To: pair.To}); pair.MeasuredMs > slow[key].MeasuredMs {
					slow[key] = pair
				}
			}
		}
		nodes[name] = node
	}
	s.Nodes = slices.SortedFunc(maps.Values(nodes), func(a, b planetapi.Node) int { return cmp.Compare(a.Name, b.Name) })
	s.SlowPairCount, s.SlowPairs = len(slow), report.Worst(slow)
	return applied
}

// markInEffect marks the pods that all nodes know, and counts those that have started. Such a pod stays in effect while
// the agent of its own node works, so that a new pod does not hold up the others.
func markInEffect(s *planetapi.Status, applied map[string]int64) (count int) {
	everywhere := s.Revision
	for _, revision := range applied {
		everywhere = min(everywhere, revision)
	}
	for i := range s.Pods {
		m := &s.Pods[i]
		if m.InEffect = m.Revision <= everywhere || m.InEffect && m.Revision <= applied[m.Node]; m.InEffect && !m.Starting {
			count++
		}
	}
	return count
}

// remarks is the message of an active Planet.
func remarks(s planetapi.Status) string {
	var parts []string
	if len(s.SlowPairs) > 0 {
		worst := s.SlowPairs[0]
		parts = append(parts, fmt.Sprintf("the real path is slower than the target, at worst between %s and %s: RTT %g ms instead of %g ms",
			worst.From, worst.To, worst.MeasuredMs, worst.TargetMs))
	}
	if s.Interruptions > 0 {
		parts = append(parts, "an agent has restarted, and traffic was unshaped meanwhile")
	}
	return strings.Join(parts, "; ")
}

func first(items []string) string {
	if len(items) == 1 {
		return items[0]
	}
	return fmt.Sprintf("%s (and %d more)", items[0], len(items)-1)
}

func conclude(s, old planetapi.Status, now time.Time, state planetapi.State, message string) planetapi.Status {
	s.State, s.Message = state, message
	ready := planetapi.Condition{
		Type: "Ready", Status: "False", Reason: string(state), Message: message,
		ObservedGeneration: s.ObservedGeneration, LastTransitionTime: now.UTC().Truncate(time.Second),
	}
	if state == planetapi.Active {
		ready.Status = "True"
	}
	if len(old.Conditions) == 1 && old.Conditions[0].Status == ready.Status {
		ready.LastTransitionTime = old.Conditions[0].LastTransitionTime
	}
	s.Conditions = []planetapi.Condition{ready}
	return s
}

// due reports whether to replace a status of some age. Every agent receives every status, so new counts of packets
// without a drop wait for the report interval.
func due(old, next planetapi.Status, age time.Duration) bool {
	if age < report.Interval && len(old.Nodes) == len(next.Nodes) {
		next.Nodes = slices.Clone(next.Nodes)
		for i, node := range old.Nodes {
			next.Nodes[i].Packets, next.Nodes[i].Late = node.Packets, node.Late
		}
	}
	return !reflect.DeepEqual(old, next)
}

// annotations returns the value of planetapi.InEffect for each pod that is to have it, by UID. A pod keeps it while
// it has that location: taking it away would remove the pod from its Services whenever an agent restarts.
func annotations(statuses []planetapi.Status, pods []*pod) map[string]string {
	has, want := make(map[string]string), make(map[string]string)
	for _, p := range pods {
		has[p.Metadata.UID] = p.Metadata.Annotations[planetapi.InEffect]
	}
	for _, s := range statuses {
		for _, m := range s.Pods {
			if m.InEffect && !m.Starting && !s.StartTime.IsZero() || has[m.UID] == m.Location {
				want[m.UID] = m.Location
			}
		}
	}
	return want
}
