package manifest

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"

	"github.com/planetmesh/planetmesh/testbed/project"
)

// Checked sums up the runs of all combinations of a valid experiment.
type Checked struct {
	Hash                string   // covers all that decides the results; a results directory resumes only with the same hash
	Resources, Warnings []string // the union of these fields of each Run
	UsesHost            bool     // a container has HostImage
	HostWords           []string // the commands and arguments of such containers
	UsesProject         bool     // a container has $(planet.project)
	ProjectWords        []string // the commands and arguments of such containers, without a base image
	ProjectVariables    []string // the names in env of such containers, without a base image
	Words               []string // the commands, arguments and values of variables of all containers
	Secrets             []string // the names of the Secrets, and of the variables that are likely to hold a secret
}

// Check validates the experiment by rendering every combination of parameters, and sums up the runs.
func (e *Experiment) Check() (c Checked, _ error) {
	union := func(a, b []string) []string { return slices.Compact(slices.Sorted(slices.Values(append(a, b...)))) }
	sum := sha256.New()
	e.hashHeader(sum)
	used := map[string]bool{}
	for _, values := range e.Combinations() {
		// The placeholders keep the hash independent of the directory, the cluster and the namespace.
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
		e.hashRun(sum, values, r)
		maps.Copy(used, r.used)
		c.UsesHost = c.UsesHost || r.UsesHost()
		c.HostWords = union(c.HostWords, r.commandWords(HostImage))
		c.UsesProject = c.UsesProject || r.used["$(planet.project)"] || r.UsesProjectOnHost()
		c.ProjectWords = union(c.ProjectWords, r.commandWords(ProjectImage))
		c.ProjectVariables = union(c.ProjectVariables, r.projectVariables())
		words, secrets := r.literals()
		c.Words, c.Secrets = union(c.Words, words), union(c.Secrets, secrets)
		c.Resources, c.Warnings = union(c.Resources, r.Resources), union(c.Warnings, r.Warnings)
	}
	c.Warnings = append(c.Warnings, e.unusedImages(used)...)
	c.Hash = fmt.Sprintf("%x", sum.Sum(nil))
	return c, nil
}

// literals returns Checked.Words and Checked.Secrets for one run.
func (r *Run) literals() (words, secrets []string) {
	for _, o := range r.Support {
		if o.text("kind") == "Secret" {
			secrets = append(secrets, "Secret/"+o.at("metadata").text("name"))
		}
	}
	for _, w := range r.Workloads {
		for _, c := range w.containers() {
			words = append(words, r.commandWords(c.text("image"))...)
			for _, variable := range c.list("env") {
				name, value := variable.text("name"), variable.text("value")
				words = append(words, value)
				if project.IsSecretVariable(name, value) {
					secrets = append(secrets, name)
				}
			}
		}
	}
	return words, secrets
}
