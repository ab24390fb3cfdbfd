package manifest

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// Parameter is a name and the values that the experiment tries.
type Parameter struct {
	Name   string   `json:"name"`
	Values []string `json:"values"`
}

// Values has one value for each parameter.
type Values map[string]string

func (v Values) String() string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(v)) {
		parts = append(parts, name+"="+cli.Plain(yamldoc.Short(v[name])))
	}
	return strings.Join(parts, " ")
}

// readParameters reads spec.parameters. Each parameter has a list of values, or a single value.
func (e *Experiment) readParameters(r *yamldoc.Reader, n *yaml.Node, field string) {
	const want = `lines such as "count: [4, 20]"`
	if !r.IsFreeMapping(n, want) || len(n.Content) > 2*maxParameters {
		r.Fault(field, yamldoc.Describe(n), fmt.Sprintf("at most %d %s", maxParameters, want))
		return
	}
	for i := 0; i+1 < len(n.Content); i += 2 { // Content has keys and values in turn
		name, list := n.Content[i].Value, n.Content[i+1]
		path := yamldoc.Join(field, yamldoc.Short(name))
		r.Place(path, n.Content[i].Line)
		if !IsIdentifier(name) || e.parameterIndex(name) >= 0 {
			r.Fault(path, "invalid or repeated name", "letters, digits and underscores, and each name once")
			continue
		}
		var values []string
		read := func(n *yaml.Node, field string) {
			if value, ok := r.Scalar(n, field, "a single value"); ok {
				values = append(values, value)
			}
		}
		if list.Kind == yaml.SequenceNode {
			r.List(list, path, "a list of values", maxCombinations, read)
		} else {
			read(list, path)
		}
		// Set validates the values. It accepts only a known parameter, so the name is added first.
		e.Parameters = append(e.Parameters, Parameter{Name: name})
		if err := e.Set(Parameter{name, values}); err != nil && !r.Broken(path) {
			r.Fault(path, err.Error(), "")
		}
	}
}

// parameterIndex returns the index of a parameter in e.Parameters, or -1.
func (e *Experiment) parameterIndex(name string) int {
	return slices.IndexFunc(e.Parameters, func(p Parameter) bool { return p.Name == name })
}

// Set replaces the values of parameters. After an error the experiment must not be used.
func (e *Experiment) Set(parameters ...Parameter) error {
	for _, p := range parameters {
		at := e.parameterIndex(p.Name)
		if at < 0 {
			return fmt.Errorf("%s has no parameter %s; add it to spec.parameters, and use it as $(params.NAME)",
				e.file, yamldoc.Quote(p.Name))
		}
		if len(p.Values) == 0 || len(p.Values) > maxCombinations {
			return fmt.Errorf("%d values; want 1 to %d", len(p.Values), maxCombinations)
		}
		for i, v := range p.Values {
			if v == "" || len(v) > maxValue || slices.Contains(p.Values[:i], v) {
				return fmt.Errorf("value %s; want 1 to %d bytes, and each value once", yamldoc.Quote(v), maxValue)
			}
		}
		e.Parameters[at] = p
	}
	combinations := 1
	for _, p := range e.Parameters {
		if combinations *= len(p.Values); combinations > maxCombinations {
			return fmt.Errorf("too many values; want at most %d combinations", maxCombinations)
		}
	}
	return nil
}

// Combinations returns every combination of the parameters' values. The last parameter changes fastest.
func (e *Experiment) Combinations() []Values {
	all := []Values{{}}
	for _, p := range e.Parameters {
		var next []Values
		for _, values := range all {
			for _, v := range p.Values {
				values = maps.Clone(values)
				values[p.Name] = v
				next = append(next, values)
			}
		}
		all = next
	}
	return all
}
