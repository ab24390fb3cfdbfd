package manifest

import (
	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

// JSONSchema describes the documents of an experiment file for editors.
// The schema accepts each document of another kind than Experiment and Planet.
func JSONSchema() *yamldoc.Schema {
	r := new(yamldoc.Reader)
	e := &Experiment{plan: map[string]*yaml.Node{}}
	path := r.Path(new(string))
	header := r.Schema(func(n *yaml.Node, _ string) { e.readHeader(r, n, path, path) })

	// These keys are read for each run, after the references to parameters are replaced.
	for key, read := range e.planReaders(r, new(Run)) {
		value := r.Schema(read)
		value.Allow(&yamldoc.Schema{Types: []string{"string"}, Pattern: reference.String()})
		header.Properties["spec"].Properties[key] = value
	}

	isExperiment := &yamldoc.Schema{
		Types:      []string{"object"},
		Properties: map[string]*yamldoc.Schema{"kind": wordSchema("Experiment")},
	}
	isPlanet := &yamldoc.Schema{
		Types:      []string{"object"},
		Required:   []string{"kind"},
		Properties: map[string]*yamldoc.Schema{"kind": wordSchema(planetapi.Kind)},
	}
	return yamldoc.Schema{
		If:   isExperiment,
		Then: header.LinkKeys("experiments"),
		Else: &yamldoc.Schema{If: isPlanet, Then: planetSchema()},
	}.OfFile("An experiment of planet")
}

// wordSchema accepts only one word.
func wordSchema(word string) *yamldoc.Schema {
	r := new(yamldoc.Reader)
	return r.Schema(yamldoc.Word(r, new(string), word))
}
