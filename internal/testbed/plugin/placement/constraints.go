package placement

import (
	"slices"
	"strconv"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/quota"
)

// node is a part of a Node. A node that is cordoned or not ready has a taint.
type node struct {
	Metadata kubeobj.Metadata
	Spec     struct{ Taints []kubeobj.Taint }
	Status   struct{ Allocatable quota.Resources }

	group int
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

// choose returns the nodes that can run the pod, and of these only the nodes that the pod prefers most.
func (c *constraints) choose(nodes []*node, requests amount) (chosen []*node) {
	var best []int
	for _, n := range nodes {
		if !c.allow(n) || requests.share(n.capacity()) > 1 {
			continue
		}
		score := []int{0, 0} // the scheduler gives taints more weight than affinity
		if c.avoid(n, "PreferNoSchedule") {
			score[0]--
		}
		for _, p := range c.Affinity.NodeAffinity.Preferred {
			if p.Preference.matches(n) {
				score[1] += p.Weight
			}
		}
		if order := slices.Compare(score, best); order > 0 {
			best, chosen = score, []*node{n}
		} else if order == 0 {
			chosen = append(chosen, n)
		}
	}
	return chosen
}

func (c *constraints) allow(n *node) bool {
	if c.NodeName != "" {
		return c.NodeName == n.Metadata.Name
	}
	for key, want := range c.NodeSelector {
		if value, ok := n.Metadata.Labels[key]; !ok || value != want {
			return false
		}
	}
	required := c.Affinity.NodeAffinity.Required
	return !c.avoid(n, "NoSchedule") && !c.avoid(n, "NoExecute") &&
		(required == nil || slices.ContainsFunc(required.NodeSelectorTerms, func(t term) bool { return t.matches(n) }))
}

// avoid reports whether the node has a taint with an effect that the pod does not tolerate.
func (c *constraints) avoid(n *node, effect string) bool {
	return slices.ContainsFunc(n.Spec.Taints, func(taint kubeobj.Taint) bool {
		return taint.Effect == effect && !slices.ContainsFunc(c.Tolerations, func(t toleration) bool {
			return (t.Effect == "" || t.Effect == effect) && (t.Key == "" || t.Key == taint.Key) && (t.Operator == "Exists" || t.Value == taint.Value)
		})
	})
}

func (t term) matches(n *node) bool {
	return len(t.MatchExpressions)+len(t.MatchFields) > 0 &&
		!slices.ContainsFunc(t.MatchExpressions, func(r requirement) bool { return !r.matches(n.Metadata.Labels) }) &&
		!slices.ContainsFunc(t.MatchFields, func(r requirement) bool { return !r.matches(map[string]string{"metadata.name": n.Metadata.Name}) })
}

func (r requirement) matches(labels map[string]string) bool {
	value, exists := labels[r.Key]
	switch r.Operator {
	case "In", "NotIn":
		return (exists && slices.Contains(r.Values, value)) == (r.Operator == "In")
	case "Exists", "DoesNotExist":
		return exists == (r.Operator == "Exists")
	}
	have, err := strconv.ParseInt(value, 10, 64)
	return err == nil && slices.ContainsFunc(r.Values, func(text string) bool {
		bound, err := strconv.ParseInt(text, 10, 64)
		return err == nil && (r.Operator == "Gt" && have > bound || r.Operator == "Lt" && have < bound)
	})
}
