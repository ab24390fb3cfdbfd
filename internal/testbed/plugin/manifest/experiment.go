// Package manifest reads experiment files, and renders the Kubernetes objects of each run.
//
// Parse reads the first document of the file into an Experiment, and keeps the other documents as YAML.
// Render turns those documents into a Run, for one combination of the parameters' values.
// The runner and the back ends then adapt the Run with methods such as Instrument, Pin and Relax.
// docs/reference/experiments.md describes the format.
package manifest

import (
	"bytes"
	"cmp"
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
	"golang.org/x/text/unicode/norm"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/testbed/pattern"
	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/planet"
)

// Limits of an experiment.
const (
	MaxSize         = 4 << 20 // bytes of the file
	MaxRuns         = 1000    // for each combination
	maxCombinations = 1000
	maxManifests    = 100
	maxParameters   = 32
	maxValue        = 1024 // bytes of a parameter's value
)

// The versions of an Experiment, whose names sort in their order.
const (
	V1alpha1   = planetapi.Group + "/v1alpha1"
	V1alpha2   = planetapi.Group + "/v1alpha2"
	V1alpha3   = planetapi.Group + "/v1alpha3"
	V1alpha4   = planetapi.Group + "/v1alpha4"
	APIVersion = V1alpha4 // the current version
)

// Criterion is something that a valid run meets.
type Criterion string

// The criteria. docs/reference/experiments.md has their thresholds.
const (
	Planet      Criterion = "planet"
	Delay       Criterion = "delay"
	Loss        Criterion = "loss"
	Throttling  Criterion = "throttling"
	Exit        Criterion = "exit"
	Image       Criterion = "image"
	Event       Criterion = "event"
	Data        Criterion = "data"
	Disturbance Criterion = "disturbance"
)

// Criteria lists all criteria.
var Criteria = []Criterion{Planet, Delay, Loss, Throttling, Exit, Image, Event, Data, Disturbance}

// Experiment is the content of an experiment file.
type Experiment struct {
	Name       string
	Version    string // its apiVersion
	Runs       int    // for each combination of parameters
	Parameters []Parameter
	Timeout    time.Duration // a run fails if it takes longer than Timeout plus Duration
	Duration   time.Duration // the length of the timeline if HasFixedLength; otherwise how long a run goes on after its Jobs
	WarmUp     time.Duration // samples before this time of the timeline stay out of the statistics
	Sidecar    bool          // the pods get the sidecar and supervisors
	Judged     bool          // since v1alpha2: the timeline waits for the workload, and invalid runs do not count
	Retries    int           // how often an invalid run is repeated
	Accept     []Criterion   // the criteria that a run need not meet
	Plot       Axes
	Files      map[string][]byte      // the experiment file and the files that it names, by their names in an archive
	Images     map[string]*LocalImage // by name
	Project    Project

	file        string                // the path of the experiment file
	planetFile  *planet.Planet        // the content of spec.planetFile, or nil
	plan        map[string]*yaml.Node // the values of planKeys, whose references are not replaced yet
	entrypoints map[string][]any      // spec.entrypoints, by image
	warnings    []string              // from Parse; Render copies them to each Run
	documents   []document            // the objects: all documents of the file but the first, and then those of spec.manifests
}

// document is a YAML document and the name of its file.
type document struct {
	*yaml.Node
	file string
}

// Parameter is a name and the values that the experiment tries.
type Parameter struct {
	Name   string   `json:"name"`
	Values []string `json:"values"`
}

// Axes names the parameter and the metric of the plot. Either may be empty.
type Axes struct {
	X, Y        string
	Units       map[string]string // of metrics and parameters, by their names
	Predictions map[string]string // for a metric, the metric whose samples predict its distribution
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

var (
	isName     = pattern.Matcher(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`)
	notInLabel = regexp.MustCompile(`[^-\w.]`)
	// IsIdentifier reports whether a text is a valid name for a parameter or a metric.
	IsIdentifier = pattern.Matcher(`^[A-Za-z][A-Za-z0-9_]{0,62}$`)
)

// Parse reads an experiment file from its path and its text. It calls read to get the content of each further file
// that the experiment names, and passes that file's path and the name that the file has in an archive.
// The workload is validated by Render, once the parameters are known.
func Parse(file string, text []byte, read func(path, name string) ([]byte, error)) (*Experiment, error) {
	e := &Experiment{
		Runs: 1, Timeout: 10 * time.Minute, Sidecar: true, Retries: 2,
		plan: map[string]*yaml.Node{}, entrypoints: map[string][]any{},
		Files: map[string][]byte{"experiment.yaml": text}, file: file,
	}
	if err := e.addDocuments(file, text); err != nil {
		return nil, err
	}
	if len(e.documents) == 0 || scalarOf(e.documents[0].Node, "kind") != "Experiment" {
		return nil, fmt.Errorf("%s: not an experiment: want a first document with \"kind: Experiment\", as in examples/experiments", file)
	}
	r := &yamldoc.Reader{Report: yamldoc.Report{File: file}, Meant: map[string]string{"repetitions": "runs", "params": "parameters", "planet": "planetFile"}}
	// include returns the reader of a key whose value is a path. The reader keeps that file in e.Files[name], and parses the file.
	include := func(name string, parse func(path string, text []byte) error) yamldoc.Read {
		return func(n *yaml.Node, field string) {
			var path string
			var err error
			r.Path(&path)(n, field)
			if path == "" {
				return // r.Path has reported the fault
			}
			if e.Files[name], err = read(path, name); err == nil {
				err = parse(path, e.Files[name])
			}
			if err != nil {
				r.Fault(field, err.Error(), "")
			}
		}
	}
	manifests := 0
	includeManifest := func(n *yaml.Node, field string) {
		manifests++
		include(fmt.Sprintf("manifest-%d.yaml", manifests), e.addDocuments)(n, field)
	}
	e.readHeader(r, e.documents[0].Node, include("planet.json", e.loadPlanet), includeManifest)
	e.documents = e.documents[1:] // without the header
	return e, r.Err()
}

// addDocuments appends the YAML documents of a file to e.documents, and skips empty documents.
func (e *Experiment) addDocuments(file string, text []byte) error {
	if len(text) > MaxSize {
		return fmt.Errorf("%s is too large; want at most %d MiB", file, MaxSize>>20)
	}
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var root yaml.Node
		if err := decoder.Decode(&root); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
		if len(root.Content) == 1 && !yamldoc.IsNull(root.Content[0]) {
			e.documents = append(e.documents, document{root.Content[0], file})
		}
	}
}

// scalarOf returns the value below a path of keys, or "".
func scalarOf(n *yaml.Node, path ...string) string {
	if len(path) == 0 {
		return n.Value
	}
	for i := 0; n.Kind == yaml.MappingNode && i+1 < len(n.Content); i += 2 {
		if n.Content[i].Value == path[0] {
			return scalarOf(n.Content[i+1], path[1:]...)
		}
	}
	return ""
}

// duration returns a reader for a duration between least and a year.
func duration(r *yamldoc.Reader, out *time.Duration, least time.Duration) yamldoc.Read {
	want := "a duration, such as 90s"
	if least > 0 {
		want += ", of at least " + least.String()
	}
	return yamldoc.Parsed(r, out, want, func(text string) (time.Duration, error) {
		d, err := textfmt.ParseDuration(text)
		if err == nil && (d < least || d > 365*24*time.Hour) {
			err = strconv.ErrRange
		}
		return d, err
	})
}

// readHeader reads the document of the kind Experiment into e.
// planetFile is the reader of spec.planetFile, and manifest is the reader of each entry of spec.manifests.
func (e *Experiment) readHeader(r *yamldoc.Reader, header *yaml.Node, planetFile, manifest yamldoc.Read) {
	mapping := func(keys ...yamldoc.Key) yamldoc.Read {
		return func(n *yaml.Node, field string) { r.Mapping(n, field, "keys and values", keys...) }
	}
	// later declares one of the planKeys, whose node is only stored here.
	later := func(key string) yamldoc.Key {
		return yamldoc.Optional(key, func(n *yaml.Node, _ string) { e.plan[key] = n })
	}
	var version string
	const wantName = "a name of lower-case letters, digits and hyphens"
	mapping(
		yamldoc.Required("apiVersion", APIVersion, yamldoc.Word(r, &version, V1alpha4, V1alpha3, V1alpha2, V1alpha1)),
		yamldoc.Required("kind", "Experiment", yamldoc.Word(r, new(string), "Experiment")),
		yamldoc.Required("metadata", "metadata: {name: NAME}", mapping(yamldoc.Required("name", wantName, r.Matched(&e.Name, wantName, isName)))),
		yamldoc.Optional("spec", mapping(
			yamldoc.Optional("runs", yamldoc.Number(r, &e.Runs, 1, MaxRuns)),
			yamldoc.Optional("parameters", func(n *yaml.Node, field string) { e.readParameters(r, n, field) }),
			yamldoc.Optional("planetFile", planetFile),
			yamldoc.Optional("manifests", func(n *yaml.Node, field string) { r.List(n, field, "a list of files", maxManifests, manifest) }),
			yamldoc.Optional("images", e.readImages(r)),
			yamldoc.Optional("project", e.readProject(r)),
			yamldoc.Optional("timeout", duration(r, &e.Timeout, time.Second)),
			yamldoc.Optional("duration", duration(r, &e.Duration, 0)),
			yamldoc.Optional("warmUp", duration(r, &e.WarmUp, 0)),
			yamldoc.Optional("sidecar", r.Bool(&e.Sidecar)),
			later("seed"), later("barriers"), later("events"), later("scrape"), later("tcp"), later("captures"),
			yamldoc.Optional("retries", yamldoc.Number(r, &e.Retries, 0, 100)),
			yamldoc.Optional("accept", func(n *yaml.Node, field string) {
				r.List(n, field, "a list of criteria", maxNames, func(n *yaml.Node, field string) {
					e.Accept = append(e.Accept, "")
					yamldoc.Word(r, &e.Accept[len(e.Accept)-1], Criteria...)(n, field)
				})
			}),
			yamldoc.Optional("entrypoints", named(r, `lines such as "nats:2.10: [nats-server]"`, func(image string) bool { return image != "" }, func(image string, n *yaml.Node, field string) {
				r.List(n, field, "a command, as a list", maxNames, func(n *yaml.Node, field string) {
					word, _ := r.Scalar(n, field, "a word of the command")
					e.entrypoints[image] = append(e.entrypoints[image], word)
				})
			})),
			yamldoc.Optional("plot", mapping(
				yamldoc.Optional("x", r.Matched(&e.Plot.X, "a parameter", IsIdentifier)),
				yamldoc.Optional("y", r.Matched(&e.Plot.Y, "a metric", IsIdentifier)),
				yamldoc.Optional("units", e.readUnits(r)),
				yamldoc.Optional("predictions", e.readPredictions(r)),
			)),
		)),
	)(header, "")
	e.Version = version
	e.Judged = version != V1alpha1
	if !e.IsAtLeast(V1alpha3) && e.Accepts(Delay) { // late packets belong to this criterion in the earlier versions
		e.Accept = append(e.Accept, Disturbance)
	}
	e.refuseNewerKeys(r, V1alpha2, "spec", "seed", "barriers", "events", "retries")
	e.refuseNewerKeys(r, V1alpha4, "spec", "project", "tcp", "captures", "plot.units", "plot.predictions")
	if e.Plot.X != "" && e.parameterIndex(e.Plot.X) < 0 {
		r.Fault("spec.plot.x", "no parameter "+e.Plot.X, "one of spec.parameters")
	}
}

func (e *Experiment) readUnits(r *yamldoc.Reader) yamldoc.Read {
	e.Plot.Units = map[string]string{}
	return named(r, `lines such as "goodput: Mbit/s"`, IsIdentifier, func(name string, n *yaml.Node, field string) {
		e.Plot.Units[name], _ = r.Scalar(n, field, "a unit, such as Mbit/s")
	})
}

func (e *Experiment) readPredictions(r *yamldoc.Reader) yamldoc.Read {
	e.Plot.Predictions = map[string]string{}
	return named(r, `lines such as "latency_ms: model_ms"`, IsIdentifier, func(name string, n *yaml.Node, field string) {
		var model string
		r.Matched(&model, "a metric", IsIdentifier)(n, field)
		e.Plot.Predictions[name] = model
	})
}

// IsAtLeast reports whether the experiment is of a version, or of a later version.
func (e *Experiment) IsAtLeast(version string) bool { return e.Version >= version }

// refuseNewerKeys reports a fault for each of keys that is written below field, if the experiment is older than version.
// version is the version that has added those keys.
func (e *Experiment) refuseNewerKeys(r *yamldoc.Reader, version, field string, keys ...string) {
	for _, key := range keys {
		if path := yamldoc.Join(field, key); e.Version != "" && !e.IsAtLeast(version) && r.Written(path) {
			r.Fault(path, "this key is newer than "+e.Version, "apiVersion: "+APIVersion)
		}
	}
}

// HasFixedLength reports whether a run ends when its timeline reaches Duration, even if its Jobs have not finished.
func (e *Experiment) HasFixedLength() bool { return e.IsAtLeast(V1alpha4) && e.Duration > 0 }

// Revision returns the least sidecar.Revision that can run the experiment. That is 0 up to v1alpha2.
func (e *Experiment) Revision() int { return map[string]int{V1alpha3: 1, V1alpha4: 2}[e.Version] }

// Accepts reports whether a run need not meet a criterion.
func (e *Experiment) Accepts(c Criterion) bool { return slices.Contains(e.Accept, c) }

// readParameters reads spec.parameters. Each parameter has a list of values, or a single value.
func (e *Experiment) readParameters(r *yamldoc.Reader, n *yaml.Node, field string) {
	const want = `lines such as "count: [4, 20]"`
	if !r.IsFreeMapping(n, want) || len(n.Content) > 2*maxParameters {
		r.Fault(field, yamldoc.Describe(n), fmt.Sprintf("at most %d %s", maxParameters, want))
		return
	}
	for i := 0; i+1 < len(n.Content); i += 2 {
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
		// Set validates the values, and takes only a parameter that exists.
		e.Parameters = append(e.Parameters, Parameter{Name: name})
		if err := e.Set(Parameter{name, values}); err != nil && !r.Broken(path) {
			r.Fault(path, err.Error(), "")
		}
	}
}

// loadPlanet reads the planet file. A pod carries the name of its site in a label, so loadPlanet renames each site
// whose name is no valid label value.
func (e *Experiment) loadPlanet(path string, text []byte) error {
	p, err := planet.Parse(path, text)
	if err != nil {
		return err
	}
	names, renamed := p.Names(), map[string]string{}
	for i, name := range names {
		if !planetapi.IsLabelValue(name) {
			ascii := labelForSite(name, i+1, names)
			names[i] = ascii
			renamed[name] = ascii
			e.warnings = append(e.warnings, fmt.Sprintf("Planet: the site %s is called %s, because a label holds its name", name, ascii))
		}
	}
	e.planetFile, err = p.Renamed(renamed)
	return err
}

// labelForSite returns a valid label value for the name of a site, such as sao-paulo for são-paulo.
// If the ASCII form of the name is invalid, empty or taken, the result ends in a number, which counts up from number.
func labelForSite(name string, number int, taken []string) string {
	const maxBase = 56 // leaves room for the number within the 63 bytes of a label value
	// NFD separates the accents from their letters, so that only the accents are removed.
	ascii := strings.Trim(notInLabel.ReplaceAllString(norm.NFD.String(name), ""), "-_.")
	base := cmp.Or(ascii[:min(len(ascii), maxBase)], "site")
	for ; !planetapi.IsLabelValue(ascii) || ascii == "" || slices.Contains(taken, ascii); number++ {
		ascii = fmt.Sprint(base, "-", number)
	}
	return ascii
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
			return fmt.Errorf("%s has no parameter %s; add it to spec.parameters, and use it as $(params.NAME)", e.file, yamldoc.Quote(p.Name))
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
