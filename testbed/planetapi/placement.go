package planetapi

import (
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/planet"
)

// An agent can add delay to a real path, but cannot remove delay. So the pods of two sites need nodes whose real RTT is
// below the target. Package placement chooses such nodes by comparing NodeRTTs with Network.LowestDelays.

// ConfigMaps in Namespace that the controller writes.
const (
	NodesConfigMap = "planet-nodes" // the addresses of the nodes with an agent, as a JSON array
	RTTConfigMap   = "planet-rtt"   // NodeRTTs, as JSON
)

// ConfigMap is the content of NodesConfigMap or RTTConfigMap. It is empty until the controller has written it.
type ConfigMap struct {
	Data struct {
		JSON string `json:"json"`
	} `json:"data"`
}

// MaxNodeGroups keeps NodeRTTs well below the 1 MiB of a ConfigMap.
const MaxNodeGroups = 256

// NodeRTTs has the real round-trip times between the nodes of a cluster.
type NodeRTTs struct {
	// Groups has the names of nodes. The RTT between any two nodes of a group is at most Tolerance(0).
	Groups [][]string `json:"groups"`
	// Microseconds[i][j], for j < i, is the highest RTT between nodes of the groups i and j, or 0 if none is known.
	Microseconds [][]int64 `json:"microseconds"`
}

// indexLabels hold the index of a pod of a StatefulSet and of an indexed Job (Kubernetes: Well-Known Labels).
var indexLabels = []string{"apps.kubernetes.io/pod-index", "batch.kubernetes.io/job-completion-index"}

// SiteByIndex derives the site of a pod from the index in its labels, so that the pod has the same site in every run.
// It returns "" for a pod without an index.
func SiteByIndex(labels map[string]string, sites []string) string {
	for _, label := range indexLabels {
		if index, err := strconv.Atoi(labels[label]); err == nil && index >= 0 {
			return sites[index%len(sites)]
		}
	}
	return ""
}

// LowestDelays returns the lowest delay that each direction between two sites has on the timeline. While a link loses
// all packets, its delay does not count. A direction that is never up gets a delay of many years.
func (n *Network) LowestDelays() map[planet.Pair]time.Duration {
	lowest := make(map[planet.Pair]time.Duration)
	delay := func(l planet.Link) time.Duration {
		if l.Loss == 1 {
			return forever
		}
		return l.Delay
	}
	for pair, link := range n.file.At(0) {
		lowest[pair] = delay(link)
	}
	for _, c := range n.file.Changes {
		if c.At == 0 { // the loop above has covered the links at time 0
			continue
		}
		lowest[c.Pair] = min(lowest[c.Pair], delay(c.Link))
		if back := (planet.Pair{From: c.To, To: c.From}); !c.OneWay {
			lowest[back] = min(lowest[back], delay(c.Link))
		}
	}
	return lowest
}
