package manifest

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/timeline"
	"github.com/planetmesh/planetmesh/internal/testbed/sidecar"
	"github.com/planetmesh/planetmesh/planet"
)

// Names on the objects of a run.
const (
	IDLabel            = planetapi.Group + "/experiment" // on all of them; only objects with it are deleted
	WorkloadAnnotation = planetapi.Group + "/workload"   // on pods: Workload.Name
	PeersAnnotation    = planetapi.Group + "/peers"      // on pods: the content of sidecar.PeersFile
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
	Plan      timeline.Plan
	Written   planetapi.Spec    // the Planet of the experiment file, without the planet file and the events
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

// Render returns the objects of a run. Errors name file and line.
func (e *Experiment) Render(in Input) (*Run, error) {
	r := &Run{Resources: []string{"pods"}, Warnings: slices.Clone(e.warnings), Sources: map[string]string{}, used: map[string]bool{}}
	x := &expander{file: e.file, used: r.used, budget: maxExpanded, values: map[string]string{
		"$(planet.image)":     in.Image,
		"$(planet.host)":      HostImage,
		"$(planet.namespace)": in.Namespace,
		"$(planet.run)":       strconv.Itoa(in.Repetition),
	}}
	if e.IsAtLeast(V1alpha4) {
		x.values["$(planet.project)"] = ProjectImage
		r.TCP = defaultTCP()
	}
	for name, value := range in.Values {
		x.values["$(params."+name+")"] = value
	}
	planetSource := e.file + ":1" // for errors; stays so if only spec.planetFile gives the Planet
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
// An unsupported kind is skipped in the files of spec.manifests, and a PodDisruptionBudget is skipped in every file.
// Any other unsupported kind in the experiment file itself, and any List, is left for expander.object to refuse.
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

// setPlanet decodes an object into r.Planet, and refuses unknown keys.
func (r *Run) setPlanet(o Object) error {
	if r.Planet != nil {
		return errors.New("a second Planet; want at most one")
	}
	text, err := json.Marshal(o)
	if err != nil {
		return err
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	err = decoder.Decode(&r.Planet)
	mismatch, isTypeError := errors.AsType[*json.UnmarshalTypeError](err)
	if isTypeError && mismatch.Value == "number" && mismatch.Type.Kind() == reflect.String {
		return fmt.Errorf("%s: a plain number; want a value with its unit, such as 50ms, 1%% or 10mbit, or a name in quotes", mismatch.Field)
	}
	return inputerr.JSON(err)
}

// completePlanet restricts the Planet to the pods of the run, merges the planet file into it, and compiles r.Network.
// It creates the Planet if the experiment has only a planet file.
func (e *Experiment) completePlanet(r *Run, id string) error {
	if r.Planet == nil && e.planetFile == nil {
		return nil
	}
	if r.Planet == nil {
		r.Planet = &planetapi.Planet{APIVersion: planetapi.APIVersion, Kind: planetapi.Kind, Metadata: kubeobj.Metadata{Name: e.Name, Labels: map[string]string{IDLabel: id}}}
		r.Resources = append(r.Resources, planetsResource)
	}
	spec := &r.Planet.Spec
	if e.planetFile != nil && len(spec.Sites) > 0 {
		return errors.New("spec.sites and the experiment's spec.planetFile both give the sites; remove one")
	}
	r.Written = *spec
	if !spec.StartTime.IsZero() {
		return errors.New("spec.startTime: each run has its own; remove it")
	}
	if spec.PodSelector.MatchLabels == nil {
		spec.PodSelector.MatchLabels = map[string]string{}
	}
	spec.PodSelector.MatchLabels[IDLabel] = id
	selected := 0
	for _, w := range r.Workloads {
		if r.selects(w) {
			selected += w.Pods
		}
	}
	spec.MinPods = cmp.Or(spec.MinPods, selected)
	if selected == 0 || spec.MinPods > selected {
		return fmt.Errorf("spec.podSelector selects %d pods of the experiment; want at least %d", selected, max(1, spec.MinPods))
	}
	own := *spec // a copy, because compile overwrites *spec
	file := e.planetFile
	warnings, err := r.compile(own, file)
	if err != nil && file != nil { // the whole file may be too large for a Planet
		warnings, err = r.compile(own, file.Only(r.sitesInUse(own, file.Names())...))
		warnings = append(warnings, fmt.Sprintf("it gets only the %d sites in use, of %d in the planet file", len(spec.Sites), len(file.Sites)))
	}
	for _, w := range warnings {
		r.warn("Planet: %s", w)
	}
	return err
}

// compile merges a planet file, which may be nil, into spec, and sets r.Planet.Spec and r.Network from the result.
func (r *Run) compile(spec planetapi.Spec, file *planet.Planet) (warnings []string, err error) {
	if file != nil {
		var f planetapi.Spec
		if err := json.Unmarshal(file.Text(), &f); err != nil {
			return nil, err
		}
		spec.Sites, spec.Links = f.Sites, slices.Concat(f.Links, spec.Links)
		spec.Note = cmp.Or(spec.Note, f.Note)
		spec.Duration = cmp.Or(spec.Duration, f.Duration)
		spec.Stretch = cmp.Or(spec.Stretch, f.Stretch)
	}
	r.Planet.Spec = spec
	r.Network, warnings, err = spec.Compile()
	return warnings, err
}

// sitesInUse returns the sites that the run needs, with repetitions. Those are the sites that spec or a location label
// names. Pods without that label take sites from the beginning of all, so the result also has enough of those, and at least two.
func (r *Run) sitesInUse(spec planetapi.Spec, all []string) (sites []string) {
	leading := 0 // how many sites at the beginning of all the pods without a label can take
	for _, w := range r.Workloads {
		if location := w.pod.at("metadata", "labels")[planetapi.LocationLabel]; location != nil {
			sites = append(sites, fmt.Sprint(location))
		} else if r.selects(w) {
			// A single pod takes the next free site, and the pods of a larger workload take the sites from the first on.
			leading = max(leading+min(1, w.Pods), w.Pods)
		}
	}
	for _, l := range spec.Links {
		sites = append(sites, l.From, l.To)
	}
	for _, p := range spec.Partitions {
		sites = append(sites, p.Sites...)
	}
	for _, nat := range spec.NATs {
		sites = append(sites, nat.Sites...)
	}
	for _, b := range spec.Bottlenecks {
		sites = append(sites, b.Site)
	}
	return append(sites, all[:min(len(all), max(2, leading))]...)
}

// selects reports whether the run has a Planet, and that Planet selects the pods of w.
func (r *Run) selects(w Workload) bool {
	return r.Planet != nil && w.SelectedBy(r.Planet.Spec.PodSelector)
}

// SelectedBy reports whether a Planet's selector selects the workload's pods.
func (w Workload) SelectedBy(s planetapi.Selector) bool {
	labels := map[string]string{}
	for key, value := range w.pod.at("metadata", "labels") {
		labels[key] = fmt.Sprint(value)
	}
	return s.Matches(labels)
}

// locate checks the location labels, and adds the label to single pods, which take the sites in the order of the file.
// That makes the location of each pod independent of the order in which pods start, so that a run can be repeated.
func (r *Run) locate() error {
	selected := slices.DeleteFunc(slices.Clone(r.Workloads), func(w Workload) bool { return !r.selects(w) || w.Pods == 0 })
	next := 0
	for _, w := range selected {
		sites, labels := r.Network.Sites(), w.pod.ensure("metadata", "labels")
		isSinglePodAmongOthers := w.Pods == 1 && len(selected) > 1
		switch location := labels[planetapi.LocationLabel]; {
		case location != nil && !slices.Contains(sites, fmt.Sprint(location)):
			return fmt.Errorf("%s: %s: the Planet has no site %.64q; correct the label %s", w.source, w.Name, fmt.Sprint(location), planetapi.LocationLabel)
		case location != nil || w.indexed:
		// The label or the index decides the site.
		case w.text("kind") == "Pod" || isSinglePodAmongOthers:
			labels[planetapi.LocationLabel] = sites[next%len(sites)]
			next++
		case len(selected) > 1:
			return fmt.Errorf("%s: %s: beside other workloads, its pods would get other locations in each run; give them the label %s, or use a StatefulSet",
				w.source, w.Name, planetapi.LocationLabel)
		}
	}
	return nil
}

// Checked sums up the runs of all combinations of a valid experiment.
type Checked struct {
	Hash                string   // covers all that decides the results; a results directory resumes only with the same hash
	Resources, Warnings []string // the union of these fields of each Run
	UsesHost            bool     // a container has HostImage
	HostWords           []string // the commands and arguments of such containers
	UsesProject         bool     // a container has $(planet.project)
	ProjectWords        []string // the commands and arguments of such containers, without a base image
	ProjectVariables    []string // the names in env of such containers, without a base image
}

// Check validates the experiment by rendering every combination of parameters, and sums up the runs.
// The input of the hash must stay the same in every release, so it has a newer feature only if the experiment uses that feature.
func (e *Experiment) Check() (c Checked, _ error) {
	union := func(a, b []string) []string { return slices.Compact(slices.Sorted(slices.Values(append(a, b...)))) }
	sum := sha256.New()
	fmt.Fprintln(sum, e.Name, e.Duration)
	if e.IsAtLeast(V1alpha4) { // the same keys have another meaning
		fmt.Fprintln(sum, V1alpha4)
	}
	used := map[string]bool{}
	for _, values := range e.Combinations() {
		r, err := e.Render(Input{ID: "id", Image: "image", Namespace: "$(planet.namespace)", Values: values, Repetition: 1})
		if err != nil {
			if len(values) > 0 {
				err = fmt.Errorf("%w (with %s)", err, values)
			}
			return c, err
		}
		for _, p := range e.Parameters {
			if !r.used["$(params."+p.Name+")"] {
				return c, fmt.Errorf("%s: nothing uses the parameter %s; write $(params.%[2]s) where its value belongs", e.file, p.Name)
			}
		}
		fmt.Fprintf(sum, "%q%s", map[string]string(values), r.Lists())
		if e.Judged {
			fmt.Fprintf(sum, "%#v", r.Plan)
		}
		for _, w := range r.Workloads {
			if len(w.Scrapes) > 0 || len(e.entrypoints) > 0 {
				fmt.Fprint(sum, w.Scrapes, w.Commands)
			}
		}
		if len(r.Captures) > 0 {
			fmt.Fprint(sum, r.Captures)
		}
		maps.Copy(used, r.used)
		c.UsesHost = c.UsesHost || r.UsesHost()
		c.HostWords = union(c.HostWords, r.commandWords(HostImage))
		c.UsesProject = c.UsesProject || r.used["$(planet.project)"] || r.UsesProjectOnHost()
		c.ProjectWords = union(c.ProjectWords, r.commandWords(ProjectImage))
		c.ProjectVariables = union(c.ProjectVariables, r.projectVariables())
		c.Resources, c.Warnings = union(c.Resources, r.Resources), union(c.Warnings, r.Warnings)
	}
	c.Warnings = append(c.Warnings, e.unusedImages(used)...)
	c.Hash = fmt.Sprintf("%x", sum.Sum(nil))
	return c, nil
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
