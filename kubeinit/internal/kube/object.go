package kube

import (
	"encoding/json"
	"slices"
)

// Condition is a status condition of a pod, node or CSR.
type Condition struct{ Type, Status, Reason, Message string }

// Conditions are the conditions of one object.
type Conditions []Condition

// Readiness returns the condition Ready; false if none was reported.
func (cs Conditions) Readiness() (Condition, bool) {
	if at := slices.IndexFunc(cs, func(c Condition) bool { return c.Type == "Ready" }); at >= 0 {
		return cs[at], true
	}
	return Condition{}, false
}

// Ready reports whether the condition Ready is true.
func (cs Conditions) Ready() bool {
	c, _ := cs.Readiness()
	return c.Status == "True"
}

// Node is the part of a Node that kubeinit reads.
type Node struct {
	Metadata struct {
		Name, ResourceVersion string
		Labels, Annotations   map[string]string
	}
	Spec struct {
		PodCIDR       string
		Unschedulable bool
		Taints        []Taint
	}
	Status struct{ Conditions Conditions }
}

// Down reports whether the node's kubelet has stopped reporting.
func (n Node) Down() bool {
	c, _ := n.Status.Conditions.Readiness()
	return c.Status == "Unknown"
}

// LentLabel has the value "true" on nodes that their owners lend.
const LentLabel = "planetmesh/lent"

// Lent reports whether the node has LentLabel.
func (n Node) Lent() bool { return n.Metadata.Labels[LentLabel] != "" }

// Taint is a taint of a Node.
type Taint struct {
	Key       string `json:"key"`
	Value     string `json:"value,omitempty"`
	Effect    string `json:"effect"`
	TimeAdded string `json:"timeAdded,omitempty"`
}

// Pod is the part of a Pod that kubeinit reads.
type Pod struct {
	Metadata struct{ Name, DeletionTimestamp string }
	Spec     struct{ NodeName string }
	Status   struct {
		Phase, Reason, Message string
		Conditions             Conditions
		ContainerStatuses      []struct {
			State struct {
				Waiting struct{ Reason, Message string }
			}
		}
	}
}

// JSON is the JSON form of an object of the API, which kubectl reads.
func JSON(o map[string]any) []byte {
	text, err := json.Marshal(o)
	if err != nil {
		panic(err) // maps, lists and strings always marshal
	}
	return text
}
