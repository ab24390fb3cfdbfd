package manifest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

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
		return fmt.Errorf("%s: a plain number; want a value with its unit, such as 50ms, 1%% or 10mbit, or a name in quotes",
			mismatch.Field)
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
		r.Planet = &planetapi.Planet{APIVersion: planetapi.APIVersion, Kind: planetapi.Kind,
			Metadata: kubeobj.Metadata{Name: e.Name, Labels: map[string]string{IDLabel: id}}}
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
	// By default, the Planet waits for all pods that it selects.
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
	if err != nil && file != nil {
		// The whole file may be too large for a Planet, so the second attempt has only the sites that the run needs.
		warnings, err = r.compile(own, file.Only(r.sitesInUse(own, file.Names())...))
		warnings = append(warnings, fmt.Sprintf("it gets only the %d sites in use, of %d in the planet file",
			len(spec.Sites), len(file.Sites)))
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

// sitesInUse returns the sites that the run needs, out of all sites of the planet file. The result may have repetitions.
// The run needs each site that spec or a location label names. Pods without that label take their sites from the
// beginning of all. The result therefore also has enough leading sites for those pods, and at least two.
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
			return fmt.Errorf("%s: %s: the Planet has no site %.64q; correct the label %s",
				w.source, w.Name, fmt.Sprint(location), planetapi.LocationLabel)
		case location != nil || w.indexed:
		// The label or the index decides the site.
		case w.text("kind") == "Pod" || isSinglePodAmongOthers:
			labels[planetapi.LocationLabel] = sites[next%len(sites)]
			next++
		// Several pods without indexes get their sites in the order of their start. That is repeatable only for a sole workload.
		case len(selected) > 1:
			return fmt.Errorf(
				"%s: %s: beside other workloads, its pods would get other locations in each run; give them the label %s, or use a StatefulSet",
				w.source, w.Name, planetapi.LocationLabel)
		}
	}
	return nil
}
