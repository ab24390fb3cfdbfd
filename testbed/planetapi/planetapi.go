// Package planetapi defines the Kubernetes resource Planet, and holds the manifest that installs it.
// It needs no Kubernetes library, so kubeinit, kubectl-planet and planet-agent all use it.
// docs/reference/planet-resource.md describes the resource.
//
// The user writes the Spec, and the controller assigns the pods to sites in the Status. Time 0 of the timeline is
// Status.StartTime. A step is a time on the timeline at which the network changes.
package planetapi

import (
	"bytes"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
)

// Names of the resource.
const (
	Group      = "planetmesh.io"
	Version    = "v1alpha1"
	APIVersion = Group + "/" + Version
	Kind       = "Planet"
	Resource   = "planets"
)

// Names on pods.
const (
	// LocationLabel assigns a pod to a site of the Planet.
	LocationLabel = Group + "/location"
	// InEffect is an annotation that holds the pod's site once its network is in effect. It is also a readiness gate.
	InEffect = Group + "/in-effect"
)

// Limits of a Planet. Every agent keeps a table of all pairs of sites, and etcd stores 1.5 MiB for an object.
const (
	MaxSites      = 256
	MaxPartitions = 256
	MaxPods       = 2000
	MaxServices   = 2000      // cluster IPs in Status.Services
	MaxSlowPairs  = 200       // entries of Status.SlowPairs
	MaxSpecSize   = 1_000_000 // bytes of JSON
)

// Planet is the network between the pods of one namespace.
type Planet struct {
	APIVersion string           `json:"apiVersion"`
	Kind       string           `json:"kind"`
	Metadata   kubeobj.Metadata `json:"metadata"`
	Spec       Spec             `json:"spec"`
	Status     Status           `json:"status,omitzero"`
}

// Spec has the keys of a planet file (Version to Links), and further keys that only a Planet has. Compile validates it.
// Stretch, if set, derives delays from the coordinates of the sites. It is the ratio of cable length to great-circle distance.
type Spec struct {
	Version  int     `json:"version,omitempty"`
	Note     string  `json:"note,omitempty"`
	Duration string  `json:"duration,omitempty"`
	Stretch  float64 `json:"stretch,omitempty"`
	Sites    []Site  `json:"sites,omitempty"`
	Links    []Link  `json:"links,omitempty"`

	Partitions  []Partition  `json:"partitions,omitempty"`
	NATs        []NAT        `json:"nats,omitempty"`
	Bottlenecks []Bottleneck `json:"bottlenecks,omitempty"`
	PodSelector Selector     `json:"podSelector,omitzero"`
	DelayMode   DelayMode    `json:"delayMode,omitempty"`
	MinPods     int          `json:"minPods,omitempty"` // the timeline starts when so many pods are in effect
	// StartTime, if set, is time 0 of the timeline, and a change of the spec does not restart the timeline. Until that
	// time, the links are as at time 0.
	StartTime time.Time `json:"startTime,omitzero"`
	Seed      int64     `json:"seed,omitempty"` // the seed for loss and jitter; 0 chooses a random seed
}

// Site is a location.
type Site struct {
	Name      string   `json:"name"`
	Latitude  *float64 `json:"latitude,omitempty"`
	Longitude *float64 `json:"longitude,omitempty"`
	Upload    string   `json:"upload,omitempty"`   // the rate at which each pod of the site can send
	Download  string   `json:"download,omitempty"` // the rate at which each pod of the site can receive
}

// Link is an entry of a planet file's links. From the time At on, it replaces all properties of the link between two
// sites, in both directions unless OneWay is set. docs/reference/planet-resource.md describes the properties.
type Link struct {
	At           string `json:"at,omitempty"`
	From         string `json:"from"`
	To           string `json:"to"`
	OneWay       bool   `json:"oneWay,omitempty"`
	Delay        string `json:"delay,omitempty"`
	Jitter       string `json:"jitter,omitempty"`
	Distribution string `json:"distribution,omitempty"`
	Loss         string `json:"loss,omitempty"`
	Burst        Number `json:"burst,omitempty"`
	Duplicate    string `json:"duplicate,omitempty"`
	Reorder      string `json:"reorder,omitempty"`
	Rate         string `json:"rate,omitempty"`
	Queue        string `json:"queue,omitempty"`
	MTU          Number `json:"mtu,omitempty"`
}

// Number is a number with or without quotes, as planet files have both. Compile checks it.
type Number string

// UnmarshalJSON takes any value as text.
func (n *Number) UnmarshalJSON(text []byte) error {
	*n = Number(bytes.Trim(text, `"`))
	return nil
}

// Partition drops all packets between its sites and the other sites, or between its pods and the other pods, for a time.
type Partition struct {
	At    string   `json:"at,omitempty"`
	For   string   `json:"for,omitempty"` // empty: to the end
	Sites []string `json:"sites,omitempty"`
	Pods  []string `json:"pods,omitempty"` // by name or StableName

	Direction Direction `json:"direction,omitempty"`
}

// Direction says which packets a one-way partition drops. Empty means both directions.
type Direction string

// The directions, as in a NetworkPolicy.
const (
	Ingress Direction = "ingress" // to the sites or pods of the partition
	Egress  Direction = "egress"  // from them
)

// NAT puts each pod that it selects, by site or by name, behind a separate NAT.
type NAT struct {
	Type  string   `json:"type"`
	Sites []string `json:"sites,omitempty"`
	Pods  []string `json:"pods,omitempty"` // by name or StableName
}

// Bottleneck limits the traffic between all pods of a site together and the other sites.
type Bottleneck struct {
	Site     string `json:"site"`
	Upload   string `json:"upload,omitempty"`
	Download string `json:"download,omitempty"`
}

// Selector selects the pods that have all its labels.
type Selector struct {
	MatchLabels map[string]string `json:"matchLabels,omitempty"`
}

// Matches reports whether the selector selects a pod with these labels.
func (s Selector) Matches(labels map[string]string) bool {
	for key, want := range s.MatchLabels {
		if value, ok := labels[key]; !ok || value != want {
			return false
		}
	}
	return true
}

// DelayMode says whether the latency of the real path counts towards a link's delay.
type DelayMode string

// The delay modes. Empty is Target.
const (
	Target DelayMode = "Target" // agents add only the difference between the link's delay and the delay of the real path
	Add    DelayMode = "Add"    // agents add the link's whole delay to the delay of the real path
)

// State sums up a Status.
type State string

// The states.
const (
	Pending  State = "Pending"  // waiting for pods, or for agents to apply a change
	Active   State = "Active"   // in effect for all pods
	Degraded State = "Degraded" // the network of some pods differs from the spec; the message says why
	Ended    State = "Ended"    // the duration is over
)

// Status is written by the controller, and is the input of the agents.
type Status struct {
	ObservedGeneration int64     `json:"observedGeneration,omitempty"`
	Revision           int64     `json:"revision,omitempty"` // counts changes of the spec, of Pods and of Services
	State              State     `json:"state,omitempty"`
	Message            string    `json:"message,omitempty"`
	InEffect           string    `json:"inEffect,omitempty"` // pods, as in "18/20"
	StartTime          time.Time `json:"startTime,omitzero"`
	Step               string    `json:"step,omitempty"`          // the time on the timeline of the last change
	PairsDown          int       `json:"pairsDown"`               // directions between sites that lose all packets
	Interruptions      int       `json:"interruptions,omitempty"` // restarts of agents since StartTime

	SlowPairCount int         `json:"slowPairCount"`
	SlowPairs     []SlowPair  `json:"slowPairs,omitempty"` // the worst slow pairs, at most MaxSlowPairs
	Pods          []Pod       `json:"pods,omitempty"`
	Services      []string    `json:"services,omitempty"` // the cluster IPs of the namespace
	Nodes         []Node      `json:"nodes,omitempty"`
	Conditions    []Condition `json:"conditions,omitempty"`
}

// Pod is a pod and its location.
type Pod struct {
	Name        string   `json:"name"`
	UID         string   `json:"uid"`
	Addresses   []string `json:"addresses"`
	Node        string   `json:"node"`
	NodeAddress string   `json:"nodeAddress"`
	Location    string   `json:"location"`
	Revision    int64    `json:"revision"` // the first Status.Revision that lists the pod in this form
	InEffect    bool     `json:"inEffect,omitempty"`
	Starting    bool     `json:"starting,omitempty"` // the agent has reported the pod's addresses, but the kubelet has not yet
}

// Node is a node with pods of the Planet.
type Node struct {
	Name         string    `json:"name"`
	AgentStarted time.Time `json:"agentStarted,omitzero"`
	Problem      string    `json:"problem,omitempty"`
	Counters
}

// Beginnings of the Problem of a Node.
const (
	Overload = "the agent cannot keep up" // the agent has dropped packets, or released them late
	Silent   = "the agent has stopped reporting"
)

// Counters count the packets of one Planet on one node, since its agent started.
type Counters struct {
	Packets int64 `json:"packets,omitempty"` // packets that the agent has released
	Late    int64 `json:"late,omitempty"`    // the part of Packets that was late by more than the Tolerance of the delay
	Dropped int64 `json:"dropped,omitempty"` // packets that the agent could not hold; the planned loss does not count
}

// SlowPair is a pair of sites whose pods have a real path that is slower than the target.
type SlowPair struct {
	From       string  `json:"from"`
	To         string  `json:"to"`
	TargetMs   float64 `json:"targetMs"`   // round trip
	MeasuredMs float64 `json:"measuredMs"` // round trip between their nodes
}

// Condition is Kubernetes' metav1.Condition. A Planet has one, Ready, which is true in the state Active.
type Condition struct {
	Type               string    `json:"type"`
	Status             string    `json:"status"`
	Reason             string    `json:"reason,omitempty"`
	Message            string    `json:"message,omitempty"`
	ObservedGeneration int64     `json:"observedGeneration,omitempty"`
	LastTransitionTime time.Time `json:"lastTransitionTime,omitzero"`
}

// Tolerance is by how much a round-trip time may differ from its target: 1 ms or 2 %, whichever is more.
func Tolerance(target time.Duration) time.Duration { return max(time.Millisecond, target/50) }
