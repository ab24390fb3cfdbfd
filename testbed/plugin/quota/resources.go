package quota

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
)

// Quantity is a Kubernetes quantity in thousandths: 500m is 500, and 2 is 2000. Sums are exact up to 9 T (9e12).
type Quantity float64

// One is the Quantity of one CPU, one byte or one object.
const One Quantity = 1000

// The syntax of quantities is that of k8s.io/apimachinery/pkg/api/resource.
var (
	quantityForm = regexp.MustCompile(`^([+-]?[0-9.]+(?:[eE][+-]?[0-9]+)?)([A-Za-z]*)$`)
	suffixes     = map[string]float64{
		"n": 1e-9, "u": 1e-6, "m": 1e-3, "": 1, "k": 1e3, "M": 1e6, "G": 1e9, "T": 1e12, "P": 1e15, "E": 1e18,
		"Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30, "Ti": 1 << 40, "Pi": 1 << 50, "Ei": 1 << 60,
	}
)

// UnmarshalJSON takes a string or a number.
func (q *Quantity) UnmarshalJSON(text []byte) error {
	if string(text) == "null" {
		return nil
	}
	if m := quantityForm.FindStringSubmatch(strings.Trim(string(text), `" `)); m != nil {
		digits, suffix := m[1], m[2]
		factor, isKnownSuffix := suffixes[suffix]
		if number, err := strconv.ParseFloat(digits, 64); err == nil && isKnownSuffix {
			*q = Quantity(math.Round(number * factor * float64(One)))
			return nil
		}
	}
	return fmt.Errorf("%.40s is not a quantity; want one such as 2, 500m or 128Mi", text)
}

// format writes the quantity in the largest unit that keeps the number whole.
func (q Quantity) format(resource string) string {
	units := []string{"", "m"}
	if strings.Contains(resource, "memory") || strings.Contains(resource, "storage") {
		units = []string{"Ti", "Gi", "Mi", "T", "G", "M", "Ki", "k", "", "m"}
	}
	for _, unit := range units {
		if number := float64(q) / math.Round(suffixes[unit]*float64(One)); q > 0 && number == math.Trunc(number) {
			return strconv.FormatFloat(number, 'f', 0, 64) + unit
		}
	}
	return "0"
}

// Resources has quantities by the name of their resource.
type Resources map[string]Quantity

func (r Resources) add(other Resources, times int) {
	for name, q := range other {
		r[name] += q * Quantity(times)
	}
}

// Defaults are the requests and limits that the namespace's LimitRanges give to a container without its own.
type Defaults requirements

type requirements struct{ Requests, Limits Resources }

// ReadDefaults reads the defaults of the client's namespace. They are empty if the user may not read LimitRanges.
func ReadDefaults(ctx context.Context, c *kubectl.Client) (Defaults, error) {
	ranges, err := list[struct {
		Spec struct {
			Limits []struct {
				Type                    string
				Default, DefaultRequest Resources
			}
		}
	}](ctx, c, "limitranges")
	d := Defaults{Resources{}, Resources{}}
	for _, r := range ranges {
		for _, l := range r.Spec.Limits {
			if l.Type == "Container" {
				maps.Copy(d.Requests, l.DefaultRequest)
				maps.Copy(d.Limits, l.Default)
			}
		}
	}
	return d, err
}

// list returns the objects of a resource in the client's namespace. It returns none, and no error, if the user may not read them.
func list[T any](ctx context.Context, c *kubectl.Client, resource string) ([]T, error) {
	var l struct{ Items []T }
	if err := c.Get(ctx, "/api/v1/namespaces/"+url.PathEscape(c.Namespace)+"/"+resource, &l); err != nil && !errors.Is(err, kubeobj.ErrForbidden) {
		return nil, fmt.Errorf("read the namespace's %s: %w", resource, err)
	}
	return l.Items, nil
}

// podSpec is the part of a pod's spec that decides its resources.
type podSpec struct {
	InitContainers, Containers []container
	Resources                  requirements
}

type container struct {
	RestartPolicy string
	Resources     requirements
}

// Pod returns the requests and limits of one pod of an object, under names such as "requests.cpu" and "limits.memory".
// Init containers run one at a time, before the other containers. For each resource, the pod therefore needs either
// the sum over its running containers or its peak during an init container, whichever is more.
// It follows PodRequests in k8s.io/component-helpers/resource, without the overhead of a RuntimeClass.
func (d Defaults) Pod(o Object) Resources {
	spec := o.pod
	total := Resources{} // of the containers that keep running
	peak := Resources{}  // the most that the pod needs while an init container runs
	for _, c := range spec.InitContainers {
		own := d.container(c.Resources)
		for name, q := range own {
			peak[name] = max(peak[name], total[name]+q)
		}
		if c.RestartPolicy == "Always" { // a native sidecar runs beside all later containers
			total.add(own, 1)
		}
	}
	for _, c := range spec.Containers {
		total.add(d.container(c.Resources), 1)
	}
	for name, q := range peak {
		total[name] = max(total[name], q)
	}
	// Pod-level resources replace the sums over the containers.
	total.set("requests.", spec.Resources.Requests)
	total.set("limits.", spec.Resources.Limits)
	return total
}

// container returns the requests and limits of a container, with the defaults applied. If a container has a limit and no
// request, the API server copies that limit to the request before it applies the defaults.
func (d Defaults) container(own requirements) Resources {
	r := Resources{}
	r.set("requests.", d.Requests, own.Limits, own.Requests)
	r.set("limits.", d.Limits, own.Limits)
	return r
}

// set copies from each source under a prefix. The last source wins.
func (r Resources) set(prefix string, sources ...Resources) {
	for _, source := range sources {
		for name, q := range source {
			r[prefix+name] = q
		}
	}
}

// Object is an object of a run.
type Object struct {
	APIVersion, Kind, Name string
	Pods                   int             // how many of its pods run at the same time
	FirstIndex             int             // the index of the first pod of a StatefulSet
	Template               json.RawMessage // metadata and spec of its pods

	pod     podSpec  // from Template
	claims  int      // how many PersistentVolumeClaims a StatefulSet creates
	storage Quantity // what those claims request, or what the object requests if it is a claim itself
}

func (o Object) String() string { return o.Kind + "/" + o.Name }

// Objects decodes a List in JSON, which may be nil.
func Objects(list []byte) ([]Object, error) {
	var l struct{ Items []json.RawMessage }
	if err := json.Unmarshal(list, &l); err != nil && list != nil {
		return nil, err
	}
	objects := make([]Object, len(l.Items))
	for i, text := range l.Items {
		if err := objects[i].decode(text); err != nil {
			return nil, fmt.Errorf("%s: %w", objects[i], inputerr.JSON(err))
		}
	}
	return objects, nil
}

// decode fills o from an object of any kind. It decodes kind and name first, so that the caller can name the object in an error.
func (o *Object) decode(text json.RawMessage) error {
	var head struct {
		APIVersion, Kind string
		Metadata         struct{ Name string }
	}
	if err := json.Unmarshal(text, &head); err != nil {
		return err
	}
	o.APIVersion, o.Kind, o.Name = head.APIVersion, head.Kind, head.Metadata.Name
	var body struct {
		Spec struct {
			Replicas, Parallelism *int
			Ordinals              struct{ Start int }
			Template              json.RawMessage
			Resources             requirements
			VolumeClaimTemplates  []struct {
				Spec struct{ Resources requirements }
			}
		}
	}
	if err := json.Unmarshal(text, &body); err != nil {
		return err
	}
	switch spec := body.Spec; {
	case o.Kind == "Pod":
		o.Pods, o.Template = 1, text
	case spec.Template != nil:
		// A StatefulSet or Deployment has replicas, and a Job has parallelism. Both default to 1.
		o.Pods, o.Template = *cmp.Or(spec.Replicas, spec.Parallelism, new(1)), spec.Template
		o.FirstIndex = max(0, spec.Ordinals.Start)
		for _, claim := range spec.VolumeClaimTemplates {
			o.claims += o.Pods
			o.storage += claim.Spec.Resources.Requests["storage"] * Quantity(o.Pods)
		}
	default: // an object without pods; only a PersistentVolumeClaim requests storage
		o.storage = spec.Resources.Requests["storage"]
		return nil
	}
	return json.Unmarshal(o.Template, &struct{ Spec *podSpec }{&o.pod})
}
