// Package kubeobj has the parts of Kubernetes objects and statuses that kubeinit and the test bed read. The package
// replaces k8s.io/api, which must not become a dependency of this module.
package kubeobj

import (
	"slices"
	"time"
)

// Metadata is a part of ObjectMeta.
type Metadata struct {
	Name              string            `json:"name"`
	Namespace         string            `json:"namespace,omitempty"`
	UID               string            `json:"uid,omitempty"`
	ResourceVersion   string            `json:"resourceVersion,omitempty"`
	Generation        int64             `json:"generation,omitempty"`
	CreationTimestamp time.Time         `json:"creationTimestamp,omitzero"`
	DeletionTimestamp time.Time         `json:"deletionTimestamp,omitzero"`
	Labels            map[string]string `json:"labels,omitempty"`
	Annotations       map[string]string `json:"annotations,omitempty"`
	OwnerReferences   []OwnerReference  `json:"ownerReferences,omitempty"`
}

// Terminating reports whether the object is being deleted.
func (m Metadata) Terminating() bool { return !m.DeletionTimestamp.IsZero() }

// OwnerReference identifies the owner of an object.
type OwnerReference struct {
	Kind string `json:"kind"`
	UID  string `json:"uid"`
}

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
