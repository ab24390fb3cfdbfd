package kubeobj

// Node is a part of a Node.
type Node struct {
	Metadata Metadata
	Spec     struct {
		PodCIDR       string
		Unschedulable bool
		Taints        []Taint
	}
	Status struct {
		Addresses  []struct{ Type, Address string }
		Conditions Conditions
		NodeInfo   struct{ KubeletVersion string }
	}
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
