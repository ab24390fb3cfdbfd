// Package quota computes the resources that the objects of a run need, and refuses a run that exceeds a ResourceQuota.
//
// A run needs all its pods at the same time. The API server would create only the
// pods that fit the quota, and the run would wait for the other pods until its timeout.
// The objects are passed as Kubernetes Lists in JSON.
package quota

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
)

// The quota controller subtracts deleted objects from the usage only a moment later. If a run would fit without the
// current usage, Check therefore reads the quotas up to this many times, with this pause, before it refuses the run.
const (
	reads = 4
	pause = time.Second
)

type resourceQuota struct {
	Metadata kubeobj.Metadata
	Spec     struct {
		Hard          Resources
		Scopes        []string
		ScopeSelector *struct{}
	}
	Status struct{ Used Resources }
}

// scoped reports whether the quota applies only to some objects, such as the pods of a priority class.
func (q resourceQuota) scoped() bool { return len(q.Spec.Scopes) > 0 || q.Spec.ScopeSelector != nil }

// Check returns an error if the objects in some Lists cannot all be created in the client's namespace. It returns nil
// if the user may not read quotas. Quotas with scopes are left to the API server.
func Check(ctx context.Context, c *kubectl.Client, lists ...[]byte) error {
	quotas, err := list[resourceQuota](ctx, c, "resourcequotas")
	if len(quotas) == 0 { // also after an error
		return err
	}
	defaults, err := ReadDefaults(ctx, c)
	if err != nil {
		return err
	}
	need := Resources{}
	for _, l := range lists {
		objects, err := Objects(l)
		if err != nil {
			return err
		}
		for _, o := range objects {
			if name := o.unspecified(defaults, quotas); name != "" {
				return cli.Hint(fmt.Errorf("%s: a container has no resources.%s, which the quota of the namespace %s requires", o, name, c.Namespace),
					"set it in every container and init container")
			}
			need.add(o.usage(defaults), 1)
		}
	}
	for read := 1; ; read++ {
		excess, fitsAlone := exceeded(quotas, need)
		if len(excess) == 0 {
			return nil
		}
		if !fitsAlone || read == reads {
			fix := "use fewer pods or lower resources in their containers"
			if fitsAlone {
				fix = "delete other objects of the namespace (kubectl get pods), " + fix
			}
			return cli.Hint(fmt.Errorf("the run does not fit the quota of the namespace %s: %s", c.Namespace, strings.Join(excess, "; ")),
				fix+defaults.describe()+", or ask the cluster's operator for a larger quota (kubeinit tenant update)")
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(pause):
		}
		if quotas, err = list[resourceQuota](ctx, c, "resourcequotas"); err != nil {
			return err
		}
	}
}

// exceeded describes each limit that the need exceeds, and reports whether the need would fit an empty namespace.
func exceeded(quotas []resourceQuota, need Resources) (excess []string, fitsAlone bool) {
	fitsAlone = true
	for _, q := range quotas {
		if q.scoped() {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(q.Spec.Hard)) {
			// A quota may omit "requests." and "count/" (Kubernetes: Resource Quotas).
			needed := max(need[name], need["requests."+name], need["count/"+name])
			hard, used := q.Spec.Hard[name], q.Status.Used[name]
			if needed > 0 && needed+used > hard {
				fitsAlone = fitsAlone && needed <= hard
				excess = append(excess, fmt.Sprintf("%s: the run needs %s, ResourceQuota %s allows %s, and %s is in use",
					name, needed.format(name), q.Metadata.Name, hard.format(name), used.format(name)))
			}
		}
	}
	return excess, fitsAlone
}

// unspecified returns the name of a missing request or limit, such as "limits.cpu", or "" if none is missing.
// If a quota counts a request or limit of CPU or memory, the API server refuses a pod in which any container lacks that value.
// A pod with pod-level resources is exempt (podEvaluator.Constraints in Kubernetes).
func (o Object) unspecified(d Defaults, quotas []resourceQuota) string {
	hasPodLevelResources := len(o.pod.Resources.Requests)+len(o.pod.Resources.Limits) > 0
	if hasPodLevelResources {
		return ""
	}
	containers := slices.Concat(o.pod.InitContainers, o.pod.Containers)
	for _, name := range []string{"limits.cpu", "limits.memory", "requests.cpu", "requests.memory"} {
		// In a quota, "cpu" is short for "requests.cpu".
		counts := func(q resourceQuota) bool {
			return !q.scoped() && q.Spec.Hard[name]+q.Spec.Hard[strings.TrimPrefix(name, "requests.")] > 0
		}
		lacks := func(c container) bool {
			_, has := d.container(c.Resources)[name]
			return !has
		}
		if o.Pods > 0 && slices.ContainsFunc(quotas, counts) && slices.ContainsFunc(containers, lacks) {
			return name
		}
	}
	return ""
}

// usage returns how much of a quota an object takes, together with its pods and volume claims.
func (o Object) usage(d Defaults) Resources {
	r := Resources{"count/pods": Quantity(o.Pods) * One, "count/persistentvolumeclaims": Quantity(o.claims) * One, "requests.storage": o.storage}
	r.add(d.Pod(o), o.Pods)
	// A quota counts objects by their resource and API group, as in count/jobs.batch.
	resource := strings.Replace(strings.ToLower(o.Kind)+"s", "policys", "policies", 1)
	if group, _, grouped := strings.Cut(o.APIVersion, "/"); grouped {
		resource += "." + group
	}
	r["count/"+resource] = One
	return r
}

// describe returns a remark in parentheses with the default limits, for a hint, or "" if there are none.
func (d Defaults) describe() string {
	var limits []string
	for _, name := range slices.Sorted(maps.Keys(d.Limits)) {
		limits = append(limits, name+" "+d.Limits[name].format(name))
	}
	if len(limits) == 0 {
		return ""
	}
	return " (a container without limits counts for " + strings.Join(limits, " and ") + ")"
}
