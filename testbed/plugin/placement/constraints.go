package placement

import (
	"slices"
	"strconv"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/plugin/quota"
)

// node has the fields of a Kubernetes Node that placement needs. A node that is cordoned or not ready has a taint.
type node struct {
	Metadata kubeobj.Metadata
	Spec     struct{ Taints []kubeobj.Taint }
	Status   struct{ Allocatable quota.Resources }

	group int // the index of the node's group in planetapi.NodeRTTs
}

func (n *node) capacity() amount {
	a := n.Status.Allocatable
	return amount{float64(a["pods"]), float64(a["cpu"]), float64(a["memory"])}
}

// constraints is the part of a pod's spec that selects nodes (Kubernetes: Assigning Pods to Nodes; Taints and Tolerations).
type constraints struct {
	NodeName     string
	NodeSelector map[string]string
	Tolerations  []toleration
	Affinity     struct {
		NodeAffinity struct {
			Required  *struct{ NodeSelectorTerms []term } `json:"requiredDuringSchedulingIgnoredDuringExecution"`
			Preferred []preference                        `json:"preferredDuringSchedulingIgnoredDuringExecution"`
		}
	}
}

// toleration, preference, term and requirement mirror the Kubernetes types Toleration, PreferredSchedulingTerm,
// NodeSelectorTerm and NodeSelectorRequirement.
type toleration struct{ Key, Operator, Value, Effect string }

type preference struct {
	Weight     int  `json:"weight"`
	Preference term `json:"preference"`
}

type term struct {
	MatchExpressions []requirement `json:"matchExpressions,omitempty"`
	MatchFields      []requirement `json:"matchFields,omitempty"`
}

type requirement struct {
	Key      string   `json:"key"`
	Operator string   `json:"operator"`
	Values   []string `json:"values,omitempty"`
}

// choose predicts where the scheduler would put the pod in an empty cluster, so that the placement never overrides the
// user's own constraints. Of the nodes that can run the pod, it returns the nodes that the pod prefers most.
func (c *constraints) choose(nodes []*node, requests amount) (chosen []*node) {
	var best []int
	for _, n := range nodes {
		if !c.allow(n) || requests.share(n.capacity()) > 1 {
			continue
		}
		taintScore, affinityScore := 0, 0
		if c.hasUntoleratedTaint(n, "PreferNoSchedule") {
			taintScore--
		}
		for _, p := range c.Affinity.NodeAffinity.Preferred {
			if p.Preference.matches(n) {
				affinityScore += p.Weight
			}
		}
		score := []int{taintScore, affinityScore} // compared in this order: the scheduler gives taints more weight than affinity
		if order := slices.Compare(score, best); order > 0 {
			best, chosen = score, []*node{n}
		} else if order == 0 {
			chosen = append(chosen, n)
		}
	}
	return chosen
}

// allow reports whether the pod's nodeName, nodeSelector, tolerations and required affinity let the pod run on a node.
func (c *constraints) allow(n *node) bool {
	if c.NodeName != "" {
		return c.NodeName == n.Metadata.Name
	}
	for key, want := range c.NodeSelector {
		if value, ok := n.Metadata.Labels[key]; !ok || value != want {
			return false
		}
	}
	if c.hasUntoleratedTaint(n, "NoSchedule") || c.hasUntoleratedTaint(n, "NoExecute") {
		return false
	}
	required := c.Affinity.NodeAffinity.Required
	return required == nil || slices.ContainsFunc(required.NodeSelectorTerms, func(t term) bool { return t.matches(n) })
}

// hasUntoleratedTaint reports whether the node has a taint with the given effect that the pod does not tolerate.
func (c *constraints) hasUntoleratedTaint(n *node, effect string) bool {
	return slices.ContainsFunc(n.Spec.Taints, func(taint kubeobj.Taint) bool { return taint.Effect == effect && !c.tolerates(taint) })
}

// tolerates reports whether any toleration of the pod matches a taint. An empty effect or key stands for any effect or key.
func (c *constraints) tolerates(taint kubeobj.Taint) bool {
	return slices.ContainsFunc(c.Tolerations, func(t toleration) bool {
		matchesEffect := t.Effect == "" || t.Effect == taint.Effect
		matchesKey := t.Key == "" || t.Key == taint.Key
		matchesValue := t.Operator == "Exists" || t.Value == taint.Value
		return matchesEffect && matchesKey && matchesValue
	})
}

// matches reports whether a node meets all requirements of the term. An empty term matches no node.
func (t term) matches(n *node) bool {
	for _, r := range t.MatchExpressions {
		if !r.matches(n.Metadata.Labels) {
			return false
		}
	}
	for _, r := range t.MatchFields {
		if !r.matches(map[string]string{"metadata.name": n.Metadata.Name}) {
			return false
		}
	}
	return len(t.MatchExpressions)+len(t.MatchFields) > 0
}

func (r requirement) matches(labels map[string]string) bool {
	value, exists := labels[r.Key]
	switch r.Operator {
	case "In":
		return exists && slices.Contains(r.Values, value)
	case "NotIn":
		return !exists || !slices.Contains(r.Values, value)
	case "Exists":
		return exists
	case "DoesNotExist":
		return !exists
	}
	// The remaining operators compare integers.
	have, err := strconv.ParseInt(value, 10, 64)
	return err == nil && slices.ContainsFunc(r.Values, func(text string) bool {
		bound, err := strconv.ParseInt(text, 10, 64)
		isAbove := r.Operator == "Gt" && have > bound
		isBelow := r.Operator == "Lt" && have < bound
		return err == nil && (isAbove || isBelow)
	})
}
