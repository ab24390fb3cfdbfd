// Package manifest reads experiment files, and renders the Kubernetes objects of each run.
//
// Parse reads the first document of the file into an Experiment, and keeps the other documents as YAML.
// Render turns those documents into a Run, for one combination of the parameters' values.
// The runner and the back ends then adapt the Run with methods such as Instrument, Pin and PreferConstraints.
// docs/reference/experiments.md describes the format.
//
// A reference is a placeholder in a value, such as $(params.count), which Render replaces.
//
// The functions that read YAML do not return errors. They report each fault to a yamldoc.Reader, under the path of
// its field, and go on. A "reader" is a yamldoc.Read: a function that reads the node of one field.
package manifest

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
	"golang.org/x/text/unicode/norm"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/pattern"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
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

// Criterion is something that a valid run meets.
type Criterion string

// The criteria. docs/testbed/results.md has their thresholds.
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
	Rules // of Version

	Name       string
	Version    string // its apiVersion, for messages and reports
	Runs       int    // for each combination of parameters
	Parameters []Parameter
	Timeout    time.Duration // a run fails if it takes longer than Timeout plus Duration
	Duration   time.Duration // the length of the timeline if HasFixedLength; otherwise how long a run goes on after its Jobs
	WarmUp     time.Duration // samples before this time of the timeline stay out of the statistics
	Sidecar    bool          // the pods get the sidecar and supervisors
	Retries    int           // how often an invalid run is repeated
	Accept     []Criterion   // the criteria that a run need not meet
	Plot       Axes
	Files      map[string][]byte      // the experiment file and the files that it names, by their names in an archive
	Images     map[string]*LocalImage // by name
	Project    Project

	file        string                // the path of the experiment file
	planetFile  *planet.Planet        // the content of spec.planetFile, or nil
	plan        map[string]*yaml.Node // the YAML of the keys that may contain references (planKeys), for Render to read
	entrypoints map[string][]any      // spec.entrypoints: by image, the command of the containers that name no command
	warnings    []string              // from Parse; Render copies them to each Run
	documents   []document            // the objects: all documents of the file but the first, and then those of spec.manifests
}

// document is a YAML document and the name of its file.
type document struct {
	*yaml.Node
	file string
}

// Axes names the parameter and the metric of the plot. Either may be empty.
type Axes struct {
	X, Y        string
	Units       map[string]string // of metrics and parameters, by their names
	Predictions map[string]string // for a metric, the metric whose samples predict its distribution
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

// scalarOf returns the scalar that a path of keys leads to, such as "metadata", "name". It returns "" if a key is missing.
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
	// later declares a key whose value may contain references. Its node is only stored here, and Render reads it for each run.
	later := func(key string) yamldoc.Key {
		return yamldoc.Optional(key, func(n *yaml.Node, _ string) { e.plan[key] = n })
	}
	const wantName = "a name of lower-case letters, digits and hyphens"
	mapping(
		yamldoc.Required("apiVersion", APIVersion, yamldoc.Word(r, &e.Version, v1alpha4, v1alpha3, v1alpha2, v1alpha1)),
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
	e.Rules = RulesOf(e.Version)
	if !e.ownDisturbance && e.Accepts(Delay) {
		e.Accept = append(e.Accept, Disturbance)
	}
	e.refuseUnless(e.timelineKeys, r, "spec", "seed", "barriers", "events", "retries")
	e.refuseUnless(e.HasProject, r, "spec", "project")
	e.refuseUnless(e.studyKeys, r, "spec", "tcp", "captures", "plot.units", "plot.predictions")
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

// HasFixedLength reports whether a run ends when its timeline reaches Duration, even if its Jobs have not finished.
func (e *Experiment) HasFixedLength() bool { return e.fixedDuration && e.Duration > 0 }

// Accepts reports whether a run need not meet a criterion.
func (e *Experiment) Accepts(c Criterion) bool { return slices.Contains(e.Accept, c) }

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
