package controller

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/report"
)

// The status of a Planet is also the input of the agents, and revisions tell what the agents have applied. The controller
// increments Status.Revision whenever the spec, the pods or the Services change. Each pod records the revision in which
// it last changed, and each agent reports the last revision that it has applied. A pod comes into effect when the agents
// of all nodes with pods of the Planet have reached the pod's revision.

// namespace has everything that the status of the Planets in one namespace depends on.
type namespace struct {
	pods     []*pod           // the oldest first
	services []string         // cluster IPs
	agents   map[string]agent // the running agents, by node
	now      time.Time
	owners   map[string]string // the name of the oldest Planet that selects each pod, by the pod's UID; assign fills it
}

// network is the compiled spec of a Planet. It caches the values that are too expensive to compute for each status.
type network struct {
	*planetapi.Network
	err        error         // why the spec is invalid
	generation int64         // the Planet's generation that has this spec
	step       time.Duration // the time of the latest change that the timeline has reached; -1 before the first advance
	pairsDown  int           // the number of directions that lose all packets at step
	written    time.Time     // when the status was last written
}

func compile(p *planetapi.Planet) *network {
	compiled, _, err := p.Spec.Compile()
	return &network{Network: compiled, err: err, generation: p.Metadata.Generation, step: -1}
}

// advance updates step and pairsDown for a time on the timeline.
func (n *network) advance(elapsed time.Duration) {
	if step, _ := n.Step(elapsed); step != n.step {
		n.step = step
		n.pairsDown = 0
		for _, link := range n.At(step) {
			if link.Loss == 1 {
				n.pairsDown++
			}
		}
	}
}

// status returns the next status of a Planet. Call it for the Planets of the namespace in the order of their age, because
// the first Planet that selects a pod gets that pod.
//
// The timeline starts when spec.minPods pods are in effect, and at least one. The state is the first that applies:
//   - Degraded, if the spec is invalid.
//   - Ended, if the duration is over.
//   - Degraded, if a pod, a node or the namespace has a problem.
//   - Pending, if an agent has not applied the current revision, or if the timeline has not started.
//   - Active.
func (ns *namespace) status(p *planetapi.Planet, n *network) planetapi.Status {
	old := p.Status
	s := planetapi.Status{ObservedGeneration: p.Metadata.Generation, Revision: old.Revision, Nodes: ns.knownNodes(p)}
	// A changed spec starts a new timeline, unless the spec sets its own start time.
	continues := old.ObservedGeneration == s.ObservedGeneration || !p.Spec.StartTime.IsZero()
	if continues {
		s.StartTime = old.StartTime
		s.Interruptions = old.Interruptions
	}
	if !s.StartTime.IsZero() { // the timeline has started; a start time in the spec takes precedence
		s.StartTime = cmp.Or(p.Spec.StartTime.UTC(), s.StartTime)
	}
	if n.err != nil { // the API server has stored the invalid spec while the webhook was not installed
		return withState(s, old, ns.now, planetapi.Degraded, n.err.Error())
	}
	var problems []string
	s.Pods, problems = ns.assign(p, n.Sites())
	s.Services = ns.services
	if len(s.Services) > planetapi.MaxServices {
		s.Services = s.Services[:planetapi.MaxServices]
		problems = append(problems, fmt.Sprintf("the namespace has more than %d cluster IPs", planetapi.MaxServices))
	}
	assignRevisions(&s, old, continues)
	n.advance(s.Elapsed(ns.now))
	s.Step = n.step.String()
	s.PairsDown = n.pairsDown
	if n.Ended(n.step) {
		for i := range s.Pods {
			s.Pods[i].InEffect = false
		}
		s.InEffect = fmt.Sprintf("0/%d", len(s.Pods))
		return withState(s, old, ns.now, planetapi.Ended, "the duration is over, and traffic is unshaped")
	}

	applied := ns.addReports(&s, p)
	inEffect := markInEffect(&s, applied)
	s.InEffect = fmt.Sprintf("%d/%d", inEffect, len(s.Pods))
	needed := max(1, p.Spec.MinPods)
	if s.StartTime.IsZero() && inEffect >= needed { // enough pods are in effect to start the timeline
		s.StartTime = cmp.Or(p.Spec.StartTime.UTC(), ns.now.UTC().Truncate(time.Millisecond))
	}
	var behind []string // the nodes whose agents have not applied the current revision yet
	for _, node := range s.Nodes {
		if node.Problem != "" {
			problems = append(problems, "node "+node.Name+": "+node.Problem)
		} else if revision, hasPods := applied[node.Name]; hasPods && revision < s.Revision {
			behind = append(behind, node.Name)
		}
	}
	switch {
	case len(problems) > 0:
		return withState(s, old, ns.now, planetapi.Degraded, firstAndCount(problems))
	case len(behind) > 0:
		return withState(s, old, ns.now, planetapi.Pending, "waiting for the agent on "+firstAndCount(behind))
	case s.StartTime.IsZero():
		return withState(s, old, ns.now, planetapi.Pending, fmt.Sprintf("waiting for pods: %d of %d run", inEffect, needed))
	}
	return withState(s, old, ns.now, planetapi.Active, remarks(s))
}

// assignRevisions increments s.Revision if the spec, the pods or the Services differ from the old status. A pod that is new
// or has changed gets the new revision. Any other pod keeps its revision, and stays in effect. If the timeline does not
// continue, all pods count as new.
func assignRevisions(s *planetapi.Status, old planetapi.Status, continues bool) {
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
		was := previous[m.UID]
		unchanged := was.Location == m.Location && was.NodeAddress == m.NodeAddress && slices.Equal(was.Addresses, m.Addresses)
		if unchanged {
			m.Revision = was.Revision
			m.InEffect = was.InEffect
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
		nodeAgent := ns.agents[node.Name]
		node.Problem = ""
		node.Counters = cmp.Or(nodeAgent.Counters[p.Metadata.UID], node.Counters) // without a report, the old counters stay
		// A restart of the agent interrupts nothing on a node without pods. Such a node gets the agent's new start time here,
		// so that addReports does not count an interruption when the node has pods again.
		hasPods := slices.ContainsFunc(p.Status.Pods, func(m planetapi.Pod) bool { return m.Node == node.Name })
		if !hasPods {
			node.AgentStarted = cmp.Or(nodeAgent.Started, node.AgentStarted)
		}
	}
	return nodes
}

// addReports adds the agents' reports to s: the problems of the nodes, the restarts of agents and the slow pairs.
// A slow pair is a pair of sites whose pods have a real RTT above the target, so that no added delay can meet the target.
// For each node with pods, it returns the revision that the node's agent has applied, or 0 if the agent enforces none.
func (ns *namespace) addReports(s *planetapi.Status, p *planetapi.Planet) map[string]int64 {
	applied := make(map[string]int64)
	nodes := make(map[string]planetapi.Node)
	slow := make(map[planet.Pair]planetapi.SlowPair) // the slowest measurement of each pair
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
		case !reported: // the agent has not reported on this Planet yet, which is not a problem
		case ns.now.Sub(a.Time) > report.Lifetime:
			node.Problem = planetapi.Silent + ", so traffic to its pods may be unshaped"
		default:
			node.Problem = cmp.Or(r.Problem, r.Overload)
			if r.Problem == "" { // an overloaded agent still enforces its revision
				applied[name] = r.Revision
			}
			agentRestarted := !node.AgentStarted.IsZero() && !node.AgentStarted.Equal(a.Started)
			if agentRestarted && !s.StartTime.IsZero() {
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
	s.SlowPairCount = len(slow)
	s.SlowPairs = report.Worst(slow)
	return applied
}

// markInEffect sets InEffect for each pod, and counts the pods that are in effect and have started. A pod comes into effect
// when all nodes have applied its revision. The pod then stays in effect while the agent of its own node works, so that
// a new pod does not hold up the other pods.
func markInEffect(s *planetapi.Status, applied map[string]int64) (count int) {
	everywhere := s.Revision // the revision that all nodes have reached
	for _, revision := range applied {
		everywhere = min(everywhere, revision)
	}
	for i := range s.Pods {
		m := &s.Pods[i]
		appliedEverywhere := m.Revision <= everywhere
		staysInEffect := m.InEffect && m.Revision <= applied[m.Node]
		m.InEffect = appliedEverywhere || staysInEffect
		if m.InEffect && !m.Starting {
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

// firstAndCount returns the first item, which must exist, and the number of the other items.
func firstAndCount(items []string) string {
	if len(items) == 1 {
		return items[0]
	}
	return fmt.Sprintf("%s (and %d more)", items[0], len(items)-1)
}

// withState returns s with the state, the message and the matching condition Ready. The condition keeps its transition
// time from the old status if its value is unchanged.
func withState(s, old planetapi.Status, now time.Time, state planetapi.State, message string) planetapi.Status {
	s.State = state
	s.Message = message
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

// needsWrite reports whether next should replace the old status, which was written age ago. Any difference is written,
// with one exception. The counters Packets and Late change all the time, and every agent receives every status.
// A change of only those counters therefore waits until report.Interval has passed.
func needsWrite(old, next planetapi.Status, age time.Duration) bool {
	if age < report.Interval && len(old.Nodes) == len(next.Nodes) {
		next.Nodes = slices.Clone(next.Nodes)
		for i, node := range old.Nodes {
			next.Nodes[i].Packets, next.Nodes[i].Late = node.Packets, node.Late
		}
	}
	return !reflect.DeepEqual(old, next)
}

// annotations returns the value of planetapi.InEffect for each pod that should have this annotation, by UID. A pod keeps
// the annotation as long as its location is unchanged. Otherwise the pod would leave its Services whenever an agent restarts.
func annotations(statuses []planetapi.Status, pods []*pod) map[string]string {
	has := make(map[string]string)
	want := make(map[string]string)
	for _, p := range pods {
		has[p.Metadata.UID] = p.Metadata.Annotations[planetapi.InEffect]
	}
	for _, s := range statuses {
		for _, m := range s.Pods {
			isShaped := m.InEffect && !m.Starting && !s.StartTime.IsZero()
			alreadyAnnotated := has[m.UID] == m.Location
			if isShaped || alreadyAnnotated {
				want[m.UID] = m.Location
			}
		}
	}
	return want
}
