// Package report is what an agent tells the controller. An agent runs on each Kubernetes node, and shapes the traffic of
// the node's pods as the Planet resources specify. Each agent keeps its report in a Lease that has the name of its node.
// Only the controller watches Leases, so a report causes no traffic to the other agents.
package report

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

// Annotation holds the Report of a Lease, as JSON.
const Annotation = planetapi.Group + "/report"

// An agent that enforces a Planet renews its Lease once in each Interval. The agent counts as down if it has not renewed
// the Lease for Lifetime.
const (
	Interval = 5 * time.Second
	Lifetime = 4 * Interval
)

// Report is the state of one agent.
type Report struct {
	Started time.Time         `json:"started"`
	Time    time.Time         `json:"time"`
	Planets map[string]Planet `json:"planets,omitempty"` // the Planets that have pods on the node, by UID
	// Counters has the packet counters by the UID of the Planet. A Planet stays here after its pods have left the node.
	Counters map[string]planetapi.Counters `json:"counters,omitempty"`
	// RTTs has the round-trip time to each node of planetapi.NodesConfigMap that has answered. A value changes only when
	// the path to its node changes.
	RTTs map[netip.Addr]time.Duration `json:"rtts,omitempty"`
	// Addresses has the IP addresses of the node's pods in namespaces with a Planet, by the UID of the pod.
	Addresses map[string][]string `json:"addresses,omitempty"`
}

// Planet is the state of one Planet on one node.
type Planet struct {
	Revision  int64                `json:"revision"`            // the last revision of the Planet's status that was fully applied
	Problem   string               `json:"problem,omitempty"`   // why traffic is not shaped as specified
	Overload  string               `json:"overload,omitempty"`  // how the agent fails to keep up
	SlowPairs []planetapi.SlowPair `json:"slowPairs,omitempty"` // pairs of sites whose real RTT exceeds the target
}

// Worst returns the pairs whose RTT exceeds its target by most, worst first, and at most planetapi.MaxSlowPairs.
func Worst(pairs map[planet.Pair]planetapi.SlowPair) []planetapi.SlowPair {
	sorted := slices.SortedFunc(maps.Values(pairs), func(a, b planetapi.SlowPair) int {
		return cmp.Or(cmp.Compare(b.MeasuredMs-b.TargetMs, a.MeasuredMs-a.TargetMs), cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To))
	})
	return sorted[:min(len(sorted), planetapi.MaxSlowPairs)]
}
