// Package manifest reads experiment files, and renders the Kubernetes objects of each run.
// docs/experiments.md describes the format.
package manifest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/yamldoc"
	"github.com/planetmesh/planetmesh/planet"
)

// Limits of an experiment.
const (
	MaxSize         = 4 << 20 // bytes of the file
	MaxRuns         = 1000    // for each combination
	maxCombinations = 1000
	maxParameters   = 32
	maxValue        = 1024 // bytes
)

// Experiment is the content of an experiment file.
type Experiment struct {
	Name       string
	Runs       int // for each combination of parameters
	Parameters []Parameter
	Timeout    time.Duration // of one run, without Duration
	Duration   time.Duration // how long a run goes on after its pods are ready or have finished
	WarmUp     time.Duration // samples before this time of the timeline stay out of the statistics
	Sidecar    bool
	Plot       Axes
	Text       []byte // the file
	PlanetText []byte // its planet file, if it names one

	file       string
	planetFile planetapi.Spec
	documents  []*yaml.Node // all but the first
}

// Parameter is a name and the values that the experiment tries.
type Parameter struct {
	Name   string   `json:"name"`
	Values []string `json:"values"`
}

// Axes names the parameter and the metric of the plot. Either may be empty.
type Axes struct{ X, Y string }

// Values has one value for each parameter.
type Values map[string]string

func (v Values) String() string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(v)) {
		parts = append(parts, name+"="+cli.Plain(yamldoc.Short(v[name])))
	}
	return strings.Join(parts, " ")
}

var (
	isName = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`).MatchString
	// IsIdentifier reports whether a parameter or a metric may have a name.
	IsIdentifier = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_]{0,62}$`).MatchString
)

// Parse reads an experiment file. readPlanet gets the path of spec.planetFile, if there is one.
// The workload is validated by Render, once the parameters are known.
func Parse(file string, text []byte, readPlanet func(path string) ([]byte, error)) (*Experiment, error) {
	e := &Experiment{Runs: 1, Timeout: 10 * time.Minute, Sidecar: true, Text: text, file: file}
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var document yaml.Node
		if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		if len(document.Content) == 1 && !yamldoc.IsNull(document.Content[0]) {
			e.documents = append(e.documents, document.Content[0])
		}
	}
	if len(e.documents) == 0 || scalarOf(e.documents[0], "kind") != "Experiment" {
		return nil, fmt.Errorf("%s: not an experiment: want a first document with \"kind: Experiment\", as in examples/experiments", file)
	}
	r := &yamldoc.Reader{Report: yamldoc.Report{File: file}, Meant: map[string]string{"repetitions": "runs", "params": "parameters", "planet": "planetFile"}}
	planetPath := e.readHeader(r, e.documents[0])
	e.documents = e.documents[1:]
	if err := r.Err(); err != nil {
		return nil, err
	}
	if planetPath != "" {
		if err := e.loadPlanet(planetPath, readPlanet); err != nil {
			return nil, fmt.Errorf("%s:%d: spec.planetFile: %w", file, r.Line("spec.planetFile"), err)
		}
	}
	return e, nil
}

func scalarOf(mapping *yaml.Node, key string) string {
	for i := 0; mapping.Kind == yaml.MappingNode && i+1 < len(mapping.Content); i += 2 {
		if mapping.Content[i].Value == key {
			return mapping.Content[i+1].Value
		}
	}
	return ""
}

func (e *Experiment) readHeader(r *yamldoc.Reader, header *yaml.Node) (planetPath string) {
	mapping := func(keys ...yamldoc.Key) yamldoc.Read {
		return func(n *yaml.Node, field string) { r.Mapping(n, field, "keys and values", keys...) }
	}
	duration := func(out *time.Duration, least time.Duration) yamldoc.Read {
		return yamldoc.Parsed(r, out, "a duration, such as 90s", func(text string) (time.Duration, error) {
			d, err := cli.ParseDuration(text)
			if err == nil && (d < least || d > 365*24*time.Hour) {
				err = strconv.ErrRange
			}
			return d, err
		})
	}
	const wantName = "a name of lower-case letters, digits and hyphens"
	mapping(
		yamldoc.Required("apiVersion", planetapi.APIVersion, yamldoc.Word(r, new(string), planetapi.APIVersion)),
		yamldoc.Required("kind", "Experiment", yamldoc.Word(r, new(string), "Experiment")),
		yamldoc.Required("metadata", "metadata: {name: NAME}", mapping(yamldoc.Required("name", wantName, r.Matched(&e.Name, wantName, isName)))),
		yamldoc.Optional("spec", mapping(
			yamldoc.Optional("runs", yamldoc.Number(r, &e.Runs, 1, MaxRuns)),
			yamldoc.Optional("parameters", func(n *yaml.Node, field string) { e.readParameters(r, n, field) }),
			yamldoc.Optional("planetFile", r.Path(&planetPath)),
			yamldoc.Optional("timeout", duration(&e.Timeout, time.Second)),
			yamldoc.Optional("duration", duration(&e.Duration, 0)),
			yamldoc.Optional("warmUp", duration(&e.WarmUp, 0)),
			yamldoc.Optional("sidecar", r.Bool(&e.Sidecar)),
			yamldoc.Optional("plot", mapping(
				yamldoc.Optional("x", r.Matched(&e.Plot.X, "a parameter", IsIdentifier)),
				yamldoc.Optional("y", r.Matched(&e.Plot.Y, "a metric", IsIdentifier)),
			)),
		)),
	)(header, "")
	if e.Plot.X != "" && e.parameter(e.Plot.X) < 0 {
		r.Fault("spec.plot.x", "no parameter "+e.Plot.X, "one of spec.parameters")
	}
	return planetPath
}

func (e *Experiment) readParameters(r *yamldoc.Reader, n *yaml.Node, field string) {
	if n.Kind != yaml.MappingNode || len(n.Content) > 2*maxParameters {
		r.Fault(field, yamldoc.Describe(n), fmt.Sprintf("at most %d lines such as \"count: [4, 20]\"", maxParameters))
		return
	}
	for i := 0; i+1 < len(n.Content); i += 2 {
		name, list := n.Content[i].Value, n.Content[i+1]
		path := yamldoc.Join(field, yamldoc.Short(name))
		r.Place(path, n.Content[i].Line)
		if !IsIdentifier(name) || e.parameter(name) >= 0 {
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
		e.Parameters = append(e.Parameters, Parameter{Name: name})
		if err := e.Set(Parameter{name, values}); err != nil && !r.Broken(path) {
			r.Fault(path, err.Error(), "")
		}
	}
}

func (e *Experiment) loadPlanet(path string, read func(string) ([]byte, error)) (err error) {
	if e.PlanetText, err = read(path); err != nil {
		return err
	}
	p, err := planet.Parse(path, e.PlanetText)
	if err != nil {
		return err
	}
	return json.Unmarshal(p.Text(), &e.planetFile)
}

func (e *Experiment) parameter(name string) int {
	return slices.IndexFunc(e.Parameters, func(p Parameter) bool { return p.Name == name })
}

// Set replaces the values of parameters. After an error the experiment must not be used.
func (e *Experiment) Set(parameters ...Parameter) error {
	for _, p := range parameters {
		at := e.parameter(p.Name)
		if at < 0 {
			return fmt.Errorf("%s has no parameter %s", e.file, yamldoc.Quote(p.Name))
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
