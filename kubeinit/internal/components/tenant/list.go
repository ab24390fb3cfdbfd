package tenant

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/isolation"
)

// State is the state of a tenant.
type State string

// The states of a tenant.
const (
	Active     State = "active"
	Incomplete State = "incomplete" // add was interrupted, or an administrator removed a part
	Expiring   State = "expiring"   // the lifetime has ended, and the pods are not stopped yet
	Expired    State = "expired"    // the lifetime has ended, and the pods are stopped
	Removing   State = "removing"   // the namespace is being deleted
)

// Status is a tenant with its current state and usage.
type Status struct {
	Tenant
	Namespace string  `json:"namespace"`
	State     State   `json:"state"`
	Used      Amounts `json:"used"`
	// Objects is the usage that the quota reports, by resource name. It is nil without a quota.
	Objects map[string]string `json:"-"`
	UID     string            `json:"-"` // the namespace's UID
}

// List returns all tenants, ordered by name.
func List(ctx context.Context, api API, now time.Time) ([]Status, error) {
	namespaces, err := list(ctx, api, "namespaces", "-l", Label)
	if err != nil || len(namespaces) == 0 {
		return nil, err
	}
	quotas, err := list(ctx, api, "resourcequotas", "--all-namespaces", named(objectName))
	if err != nil {
		return nil, err
	}
	var all []Status
	for _, n := range namespaces {
		if n.Metadata.Name != isolation.NamespacePrefix+n.Metadata.Labels[Label] {
			continue // Put has not created this namespace
		}
		var quota object
		if at := slices.IndexFunc(quotas, func(q object) bool { return q.Metadata.Namespace == n.Metadata.Name }); at >= 0 {
			quota = quotas[at]
		}
		all = append(all, statusOf(n, quota, now))
	}
	return all, nil
}

// statusOf derives a tenant's status from its namespace and its quota. quota is the zero object if the namespace has none.
// The state is not stored anywhere. The namespace's annotations have the limits and the end of the lifetime.
// A limit of 0 pods in the quota shows that the tenant was suspended.
func statusOf(namespace, quota object, now time.Time) Status {
	annotation := func(key string) string { return namespace.Metadata.Annotations["planetmesh.io/"+key] }
	used := quota.Status.Used
	s := Status{
		Tenant: Tenant{
			Name:   namespace.Metadata.Labels[Label],
			Limits: Amounts{annotation("cpu"), annotation("memory"), annotation("pods"), annotation("storage")},
		},
		Namespace: namespace.Metadata.Name,
		Objects:   used,
		UID:       namespace.Metadata.UID,
		Used:      Amounts{used["limits.cpu"], used["limits.memory"], used["pods"], used["requests.storage"]},
	}
	var err error
	s.Expires, err = time.Parse(time.RFC3339, annotation("expires"))
	hasExpiry := err == nil
	hasQuota := len(quota.Spec.Hard) > 0
	ended := hasExpiry && !now.Before(s.Expires)
	suspended := quota.Spec.Hard["pods"] == "0" // suspend sets this limit
	switch {
	case namespace.Metadata.Terminating():
		s.State = Removing
	case ended && suspended && used["pods"] == "0":
		s.State = Expired
	case ended:
		s.State = Expiring
	case !hasExpiry || !hasQuota || suspended:
		s.State = Incomplete
	default:
		s.State = Active
	}
	return s
}

// Find returns the tenant of that name.
func Find(ctx context.Context, api API, name string, now time.Time) (Status, error) {
	all, err := List(ctx, api, now)
	if err != nil {
		return Status{}, err
	}
	at := slices.IndexFunc(all, func(s Status) bool { return s.Name == name })
	if at < 0 {
		return Status{}, cli.Hint(fmt.Errorf("there is no tenant %s", name), "kubeinit tenant list shows the tenants")
	}
	return all[at], nil
}

// Unisolated returns the Nodes that have never reported that they isolate tenants. A node reports this with an
// annotation, after it has loaded the rules of package isolation.
func Unisolated(ctx context.Context, api API) ([]string, error) {
	nodes, err := list(ctx, api, "nodes")
	var names []string
	for _, n := range nodes {
		if n.Metadata.Annotations[isolation.Annotation] == "" {
			names = append(names, n.Metadata.Name)
		}
	}
	return names, err
}

// Installed reports whether the cluster has a test bed, that is, the objects that all tenants share (Policy).
// It looks only for one of these objects, the tenants' ClusterRole.
func Installed(ctx context.Context, api API) (bool, error) {
	roles, err := list(ctx, api, "clusterroles", named(Role))
	return len(roles) > 0, err
}
