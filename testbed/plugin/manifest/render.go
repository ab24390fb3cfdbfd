package manifest

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// Names on the objects of a run.
const (
	IDLabel            = planetapi.Group + "/experiment" // on every object; a clean-up deletes only objects with this label
	WorkloadAnnotation = planetapi.Group + "/workload"   // on pods: Workload.Name
	PeersAnnotation    = planetapi.Group + "/peers"      // on pods: the names and addresses of all pods, for sidecar.PeersFile
)

const planetsResource = planetapi.Resource + "." + planetapi.Group

// kinds has the kinds of objects that an experiment may create. All are namespaced, and none grants a right, because
// an administrator may run an archive that comes from another person.
var kinds = map[string]struct{ apiVersion, resource string }{
	"Pod":                   {"v1", "pods"},
	"Job":                   {"batch/v1", "jobs.batch"},
	"StatefulSet":           {"apps/v1", "statefulsets.apps"},
	"Deployment":            {"apps/v1", "deployments.apps"},
	"Service":               {"v1", "services"},
	"ConfigMap":             {"v1", "configmaps"},
	"Secret":                {"v1", "secrets"},
	"ServiceAccount":        {"v1", "serviceaccounts"},
	"PersistentVolumeClaim": {"v1", "persistentvolumeclaims"},
	"NetworkPolicy":         {"networking.k8s.io/v1", "networkpolicies.networking.k8s.io"},
	planetapi.Kind:          {planetapi.APIVersion, planetsResource},
}

// Input is what differs between the runs of an experiment.
type Input struct {
	ID         string // the value of IDLabel
	Image      string // the cluster's planet-agent image
	Namespace  string
	Values     Values
	Repetition int // from 1
}

// Run holds the objects of one run.
type Run struct {
	Planet    *planetapi.Planet  // nil: the pods have the real network
	Network   *planetapi.Network // the compiled spec of the Planet
	Support   []Object           // the objects that have no pods, except the Planet
	Workloads []Workload
	Resources []string // as kubectl names them: every kind of object that the run causes to exist
	Warnings  []string
	Plan      timeline.Plan     // the seed, the barriers and the events
	Written   planetapi.Spec    // the Planet as the experiment file has it, without the planet file and the partitions of events
	Sources   map[string]string // FILE:LINE of each object, by "Kind/name"
	Relaxed   bool              // the scheduling constraints are only preferences
	TCP       map[string]string // the sysctls that a pod should have unless it sets them itself; none before v1alpha4
	Captures  []Capture
	Copy      *Copy // for the containers with ProjectImage

	used map[string]bool // the references that the run uses, and "image NAME" for each image of spec.images that it uses
}

// Workload is an object that has pods.
type Workload struct {
	Object
	Name         string           // "Kind/name"
	Pods         int              // the number of its pods
	Finishes     bool             // its containers are expected to exit; otherwise they become ready and keep running
	Commands     map[string][]any // the command of each container that Instrument gives a supervisor, by the container's name
	Unsupervised []string         // the names of the user's other containers that run for the life of the pod
	Scrapes      []sidecar.Scrape

	pod          Object // the pod template, or the object itself if that is a Pod
	indexed      bool   // the pods have indexes, as in a StatefulSet or an indexed Job
	projectImage string // the image of ProjectContainer; empty if the pods do not need that container
	source       string // FILE:LINE
}

// Pods is the number of pods.
func (r *Run) Pods() (n int) {
	for _, w := range r.Workloads {
		n += w.Pods
	}
	return n
}

// Render returns the objects of a run. Errors name file and line. It works in four stages:
//  1. It replaces the references in each document, and stores the result as the Planet, a workload or a support object.
//  2. It completes the Planet, and resolves the images and the sites of the pods. These steps need all workloads.
//  3. It adds the sidecar to each workload.
//  4. It reads the plan (events, barriers and so on), which refers to the workloads and their supervisors.
func (e *Experiment) Render(in Input) (*Run, error) {
	r := &Run{Resources: []string{"pods"}, Warnings: slices.Clone(e.warnings), Sources: map[string]string{}, used: map[string]bool{}}
	x := &expander{file: e.file, used: r.used, budget: maxExpanded, values: map[string]string{
		"$(planet.image)":     in.Image,
		"$(planet.host)":      HostImage,
		"$(planet.namespace)": in.Namespace,
		"$(planet.run)":       strconv.Itoa(in.Repetition),
	}}
	if e.HasProject {
		x.values["$(planet.project)"] = ProjectImage
	}
	if e.setsTCP {
		r.TCP = defaultTCP()
	}
	for name, value := range in.Values {
		x.values["$(params."+name+")"] = value
	}
	planetSource := e.file + ":1" // FILE:LINE of the Planet, for errors; a Planet from spec.planetFile alone has no document
	names := map[string]bool{}
	for _, d := range e.documents {
		source := fmt.Sprint(d.file, ":", d.Line)
		if reason := e.whySkipped(d); reason != "" {
			r.warn("%s: %s/%s is skipped: %s", source, scalarOf(d.Node, "kind"), scalarOf(d.Node, "metadata", "name"), reason)
			continue
		}
		x.file = d.file
		o, err := x.object(d.Node)
		if err != nil {
			return nil, err
		}
		if names[o.String()] {
			return nil, x.errorf(d.Node, "%s is in the experiment twice", o)
		}
		names[o.String()] = true
		r.Sources[o.String()] = source
		if namespace := o.at("metadata").text("namespace"); namespace != "" && namespace != in.Namespace {
			r.warn("%s: metadata.namespace %s is ignored; if DNS names have it, write $(planet.namespace), also in helm template --namespace", d.file, namespace)
		}
		delete(o.at("metadata"), "namespace")
		if o.text("kind") == planetapi.Kind {
			planetSource = source
			if err := x.checkKeys(d.Node, "", planetSchema()); err != nil {
				return nil, err
			}
		} else if o.text("kind") == "Secret" {
			r.warn("%s: %s goes into the archive", source, o)
		}
		if err := r.add(o, source, in.ID); err != nil {
			return nil, x.errorf(d.Node, "%s: %w", o, err)
		}
	}
	if n := r.Pods(); n == 0 || n > planetapi.MaxPods {
		return nil, fmt.Errorf("%s: %d pods; want 1 to %d, in Jobs, Pods, StatefulSets or Deployments after the first document", e.file, n, planetapi.MaxPods)
	}
	if err := e.completePlanet(r, in.ID); err != nil {
		return nil, fmt.Errorf("%s: Planet: %w", planetSource, err)
	}
	if err := e.checkFeasiblePlanet(r); err != nil {
		return nil, fmt.Errorf("%s: Planet: %w", planetSource, err)
	}
	if err := e.resolveProject(r); err != nil {
		return nil, err
	}
	e.resolveImages(r)
	if err := cmp.Or(r.locate(), e.checkWarmUp(r)); err != nil {
		return nil, err
	}
	// A location label has no effect on a pod that the Planet does not select. That is an error since v1alpha2, and a warning before.
	for i, w := range r.Workloads {
		hasLocation := w.pod.at("metadata", "labels")[planetapi.LocationLabel] != nil
		if hasLocation && r.Planet != nil && !r.selects(w) {
			message := fmt.Sprintf("%s: %s has a location, but the Planet's podSelector leaves it out, so its traffic is unshaped; remove the label or the selector", w.source, w.Name)
			r.warn("%s", message)
			if e.Judged {
				return nil, errors.New(message)
			}
		}
		if e.Sidecar {
			r.Workloads[i].Commands, r.Workloads[i].Unsupervised = e.commands(w, in.Image)
			w.addSidecar(in.Image, r.selects(w))
		}
	}
	return r, e.readPlan(r, x, in.Repetition)
}

func (r *Run) warn(format string, args ...any) {
	r.Warnings = append(r.Warnings, fmt.Sprintf(format, args...))
}

// whySkipped returns why Render skips a document with a warning, or "" if Render does not skip the document.
//
// An unsupported kind is normally an error, which expander.object reports. The files of spec.manifests may come from
// tools such as Helm, so an unsupported kind in those files is skipped, unless it is a List.
// A PodDisruptionBudget is skipped in every file. So is a Helm hook that "helm install" would not run.
func (e *Experiment) whySkipped(d document) string {
	kind, hook := scalarOf(d.Node, "kind"), scalarOf(d.Node, "metadata", "annotations", "helm.sh/hook")
	_, supported := kinds[kind]
	isSingleObject := kind != "" && !strings.HasSuffix(kind, "List")
	maySkip := d.file != e.file || kind == "PodDisruptionBudget"
	if !supported && isSingleObject && maySkip {
		return "an experiment does not create this kind; if the pods need the object, create it beforehand"
	}
	if hook != "" && !strings.Contains(hook, "install") {
		return "helm install does not run the hook " + hook
	}
	return ""
}

// object expands a document, and checks that the result is a single object that has a name and one of the kinds.
func (x *expander) object(document *yaml.Node) (Object, error) {
	kind := scalarOf(document, "kind")
	if _, ok := kinds[kind]; !ok {
		return nil, x.errorf(document, "kind %.40q; want one of %s. Create other objects before the experiment",
			kind, strings.Join(slices.Sorted(maps.Keys(kinds)), ", "))
	}
	o, err := x.mapping(document, 0)
	switch metadata := o.at("metadata"); {
	case err != nil:
		return nil, err
	case o.text("kind") != kind || o.text("apiVersion") != kinds[kind].apiVersion:
		return nil, x.errorf(document, "%s: apiVersion; want %s", o, kinds[kind].apiVersion)
	case o["items"] != nil: // kubectl takes any object with items for a list, and creates the items
		return nil, x.errorf(document, "%s: unknown key items", o)
	case metadata.text("name") == "":
		return nil, x.errorf(document, "%s has no metadata.name", kind)
	}
	return o, nil
}

// add gives an object the label IDLabel with the value id, and stores the object as the run's Planet, as a workload or
// as a support object. The pods and volume claims of a workload get the label too. source is the object's FILE:LINE.
func (r *Run) add(o Object, source string, id string) (err error) {
	kind, spec := o.text("kind"), o.at("spec")
	r.Resources = append(r.Resources, kinds[kind].resource)
	o.ensure("metadata", "labels")[IDLabel] = id
	w := Workload{Object: o, Name: o.String(), pod: spec.at("template"), source: source}
	switch kind {
	case planetapi.Kind:
		return r.setPlanet(o)
	case "Pod":
		w.pod = o
		w.Pods = 1
		w.Finishes = cmp.Or(spec.text("restartPolicy"), "Always") != "Always"
	case "Job":
		err = w.readJob(spec)
	case "StatefulSet":
		w.indexed = true
		w.Pods, err = spec.count("replicas", 1)
		for _, claim := range spec.list("volumeClaimTemplates") {
			claim.ensure("metadata", "labels")[IDLabel] = id
			r.Resources = append(r.Resources, kinds["PersistentVolumeClaim"].resource)
		}
	case "Deployment":
		w.Pods, err = spec.count("replicas", 1)
		r.Resources = append(r.Resources, "replicasets.apps")
	default:
		r.Support = append(r.Support, o)
		return nil
	}
	if err != nil {
		return err
	}
	if len(w.pod.at("spec").list("containers")) == 0 {
		return errors.New("its pods have no containers")
	}
	w.pod.ensure("metadata", "labels")[IDLabel] = id
	w.pod.ensure("metadata", "annotations")[WorkloadAnnotation] = w.Name
	if spec.at("selector") != nil {
		// Otherwise the controller would adopt, and later delete, the user's other pods with the same labels.
		spec.ensure("selector", "matchLabels")[IDLabel] = id
	}
	if kind == "StatefulSet" {
		// The pods wait for each other, so a start of one pod at a time would never get beyond the first pod.
		spec.setDefault("podManagementPolicy", "Parallel")
		if spec.text("podManagementPolicy") != "Parallel" {
			return errors.New("spec.podManagementPolicy; want Parallel, because all pods of a run start together")
		}
	}
	r.Workloads = append(r.Workloads, w)
	return nil
}

// readJob completes w from the spec of a Job. All pods of the Job must run at once, and by default they get indexes.
func (w *Workload) readJob(spec Object) (err error) {
	if spec == nil {
		return nil // reported as a workload without containers
	}
	if w.Pods, err = spec.count("parallelism", 1); err != nil {
		return err
	}
	if completions, err := spec.count("completions", w.Pods); err != nil || completions != w.Pods {
		return cmp.Or(err, fmt.Errorf("spec.completions is %d and spec.parallelism %d; want the same, because all pods of a run start together", completions, w.Pods))
	}
	spec.setDefault("completions", w.Pods)
	spec.setDefault("completionMode", "Indexed")
	w.Finishes = true
	w.indexed = spec.text("completionMode") == "Indexed"
	return nil
}

// Lists returns all objects, in a form that kubectl create takes.
func (r *Run) Lists() []byte { return slices.Concat(r.PlanetList(), r.SupportList(), r.WorkloadList()) }

// PlanetList returns the Planet as a List in JSON, or nil if there is none.
func (r *Run) PlanetList() []byte {
	if r.Planet == nil {
		return nil
	}
	return listOf([]any{r.Planet})
}

// SupportList returns the other objects without pods as a List in JSON, or nil if there are none.
func (r *Run) SupportList() []byte {
	var items []any
	for _, o := range r.Support {
		items = append(items, o)
	}
	return listOf(items)
}

// WorkloadList returns the workloads as a List in JSON.
func (r *Run) WorkloadList() []byte {
	var items []any
	for _, w := range r.Workloads {
		items = append(items, w.Object)
	}
	return listOf(items)
}

// listOf returns a Kubernetes List in JSON, or nil if there are no items.
func listOf(items []any) []byte {
	if len(items) == 0 {
		return nil
	}
	text, _ := json.MarshalIndent(Object{"apiVersion": "v1", "kind": "List", "items": items}, "", "  ") // the expander gives only JSON values
	return append(text, '\n')
}
