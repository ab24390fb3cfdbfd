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

// The states.
const (
	Active     State = "active"
	Incomplete State = "incomplete" // add was interrupted, or an administrator removed a part
	Expiring   State = "expiring"   // the lifetime has ended, and the pods are not stopped yet
	Expired    State = "expired"
	Removing   State = "removing"
)

// Status is a tenant as it is now.
type Status struct {
	Tenant
	Namespace string  `json:"namespace"`
	State     State   `json:"state"`
	Used      Amounts `json:"used"`
	// Objects are the numbers of objects that the quota counts, by the quota's names.
	Objects map[string]string `json:"-"`
	UID     string            `json:"-"` // of the namespace
}

// List returns all tenants, ordered by name.
func List(ctx context.Context, api API, now time.Time) ([]Status, error) {
	namespaces, err := list(ctx, api, "namespaces", "-l", Label)
	if err != nil || len(namespaces) == 0 {
		return nil, err
	}
	quotas, err := list(ctx, api, "resourcequotas", "--all-namespaces", named(own))
	if err != nil {
		return nil, err
	}
	var all []Status
	for _, n := range namespaces {
		if n.Metadata.Name != isolation.NamespacePrefix+n.Metadata.Labels[Label] {
			continue // not made by Add
		}
		var quota object
		if at := slices.IndexFunc(quotas, func(q object) bool { return q.Metadata.Namespace == n.Metadata.Name }); at >= 0 {
			quota = quotas[at]
		}
		all = append(all, statusOf(n, quota, now))
	}
	return all, nil
}

func statusOf(namespace, quota object, now time.Time) Status {
	note := func(key string) string { return namespace.Metadata.Annotations["planetmesh.io/"+key] }
	used := quota.Status.Used
	s := Status{
		Tenant:    Tenant{Name: namespace.Metadata.Labels[Label], Limits: Amounts{note("cpu"), note("memory"), note("pods"), note("storage")}},
		Namespace: namespace.Metadata.Name, Objects: used, UID: namespace.Metadata.UID,
		Used: Amounts{used["limits.cpu"], used["limits.memory"], used["pods"], used["requests.storage"]},
	}
	var err error
	s.Expires, err = time.Parse(time.RFC3339, note("expires"))
	ended, suspended := err == nil && !now.Before(s.Expires), quota.Spec.Hard["pods"] == "0"
	switch {
	case namespace.Metadata.Terminating():
		s.State = Removing
	case ended && suspended && used["pods"] == "0":
		s.State = Expired
	case ended:
		s.State = Expiring
	case err != nil || suspended || len(quota.Spec.Hard) == 0:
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

// Unisolated returns the Nodes that have never reported that they isolate tenants.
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

// Installed reports whether the cluster has Policy.
func Installed(ctx context.Context, api API) (bool, error) {
	roles, err := list(ctx, api, "clusterroles", named(Role))
	return len(roles) > 0, err
}
