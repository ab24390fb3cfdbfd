package results

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// Names in a directory and in its archive.
const (
	stateFile      = "state.json" // not in the archive: it has the address of the API server
	indexFile      = "experiment.json"
	experimentFile = "experiment.yaml"
	planetFile     = "planet.json"
	runsDir        = "runs"
	recordFile     = "run.json"
	rejectedDir    = "rejected"   // like runsDir, for the runs that do not count
	unfinishedDir  = "unfinished" // the current run
	temporaryFile  = ".new"       // where replace writes a file before it renames the file
)

// State is what a directory needs to resume and to clean up. It is on disk before any object is created.
type State struct {
	kubectl.Target
	ID        string   `json:"id"`        // the value of manifest.IDLabel
	Hash      string   `json:"hash"`      // covers all that decides the results
	Resources []string `json:"resources"` // the kinds of objects that a clean-up must look for
	// Parameters has the values that Hash covers, so that a later command can add values.
	Parameters []manifest.Parameter `json:"parameters,omitempty"`
}

// Directory holds the results of one experiment. One process at a time can have it open.
//
// The caller calls Open and Begin, and then Start and Finish for each run that Has reports as missing.
// A run collects its files in unfinishedDir, and Finish moves them to runsDir or rejectedDir.
// An interrupted experiment thus loses only its current run, and resumes with the same calls.
type Directory struct {
	Path     string
	State    State    // empty until Begin, in a new directory
	Records  []Record // the runs that count, by combination and repetition
	Rejected []Record // failed runs, and the invalid runs of an experiment that repeats them
	Doubts   []string // cautions that concern all runs; Cautions begins with them
	// OtherPrograms says that the pods of a replay lack programs or files that the archive has recorded.
	OtherPrograms bool

	// Begin takes these two fields from the experiment.
	warmUp time.Duration
	rules  manifest.Rules

	root *os.Root
	lock *os.File // the directory itself, which Open locks with flock
}

// NewID returns a random label value.
func NewID() string { return strings.ToLower(rand.Text()[:12]) }

// Open opens a directory that is empty or holds an experiment.
func Open(dir string) (_ *Directory, err error) {
	d := &Directory{Path: dir}
	if d.root, err = os.OpenRoot(dir); err != nil {
		return nil, err
	}
	if d.lock, err = d.root.Open("."); err != nil {
		return nil, errors.Join(err, d.root.Close())
	}
	if err = unix.Flock(int(d.lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); errors.Is(err, unix.EWOULDBLOCK) {
		err = errors.New("another " + kubectl.PluginName() + " is using it")
	}
	if err == nil {
		err = d.load()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", dir, err), d.Close())
	}
	return d, nil
}

// Close releases the directory, even if a child process has a copy of the lock's descriptor.
func (d *Directory) Close() error {
	return errors.Join(unix.Flock(int(d.lock.Fd()), unix.LOCK_UN), d.lock.Close(), d.root.Close())
}

// load reads the state and the records of all runs. A directory without a state must be empty, except for temporaryFile.
func (d *Directory) load() error {
	if err := d.readJSON(stateFile, &d.State); errors.Is(err, fs.ErrNotExist) {
		names, err := d.lock.Readdirnames(0)
		if slices.ContainsFunc(names, func(name string) bool { return name != temporaryFile }) {
			return cli.Hint(errors.New("the directory has other files than results"), "for run, name a new or empty one with --out; for clean, the one of the killed run")
		}
		return err
	} else if err != nil || d.State.ID == "" {
		return cmp.Or(err, errors.New(stateFile+" has no ID"))
	}
	names, err := fs.Glob(d.root.FS(), "*/*/"+recordFile)
	listOfDir := map[string]*[]Record{runsDir: &d.Records, rejectedDir: &d.Rejected}
	for _, name := range names {
		list := listOfDir[path.Dir(path.Dir(name))]
		if list == nil {
			continue
		}
		var r Record
		if err := d.readJSON(name, &r); err != nil {
			return cli.Hint(err, "delete that run's directory, and the run is repeated")
		}
		*list = append(*list, r)
	}
	sortRecords(d.Records)
	sortRecords(d.Rejected)
	return err
}

func sortRecords(records []Record) {
	slices.SortFunc(records, func(a, b Record) int {
		return cmp.Or(a.Combination-b.Combination, a.Repetition-b.Repetition, a.Attempt-b.Attempt)
	})
}

func (d *Directory) readJSON(name string, into any) error {
	text, err := d.root.ReadFile(name)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, into); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// CheckTarget returns an error unless t is the cluster and namespace that have this experiment's objects.
// A new directory accepts any target.
func (d *Directory) CheckTarget(t kubectl.Target) error {
	if d.State.ID != "" && d.State.Target != t {
		return cli.Hint(fmt.Errorf("%s belongs to namespace %s of %s, not to %s of %s", d.Path, d.State.Namespace, d.State.Server, t.Namespace, t.Server),
			"use that back end, kubeconfig and namespace, or give run another directory with --out")
	}
	return nil
}

// Begin starts or resumes an experiment. Once the directory has a finished run, the hash must stay the same,
// unless extends says that the experiment has only gained values of its parameters.
func (d *Directory) Begin(e *manifest.Experiment, s State, extends bool) error {
	if err := d.CheckTarget(s.Target); err != nil {
		return err
	}
	isOther := d.State.Hash != s.Hash && !extends
	if len(d.Records) > 0 && isOther {
		return cli.Hint(fmt.Errorf("%s has runs with another workload, program, Planet or parameters", d.Path), "name another directory with --out")
	}
	if isOther { // the rejected runs belong to an earlier form of the experiment
		if err := d.dropRejected(); err != nil {
			return err
		}
	}
	s.Parameters = e.Parameters
	s.ID = cmp.Or(d.State.ID, NewID()) // the ID stays, so that a clean-up finds the objects of earlier runs
	if err := d.writeJSON(stateFile, s); err != nil {
		return err
	}
	d.State = s
	d.warmUp = e.WarmUp
	d.rules = e.Rules
	for name, text := range e.Files {
		if err := d.write(name, text); err != nil {
			return err
		}
	}
	return d.renumber(e)
}

func (d *Directory) dropRejected() error {
	d.Rejected = nil
	return d.root.RemoveAll(rejectedDir)
}

// IsDirectory reports whether a directory holds results.
func IsDirectory(dir string) bool {
	if _, err := os.Stat(filepath.Join(dir, experimentFile)); err != nil {
		return false
	}
	var s State // a user's own directory may have files with the same names
	text, err := os.ReadFile(filepath.Join(dir, stateFile))
	return err == nil && json.Unmarshal(text, &s) == nil && s.ID != "" && s.Hash != ""
}

// Has reports whether a run is finished.
func (d *Directory) Has(combination, repetition int) bool {
	return slices.ContainsFunc(d.Records, func(r Record) bool { return r.Combination == combination && r.Repetition == repetition })
}

func (d *Directory) writeJSON(name string, value any) error {
	text, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return err
	}
	return d.write(name, append(text, '\n'))
}

func (d *Directory) write(name string, text []byte) error {
	return d.replace(name, func(w io.Writer) error {
		_, err := w.Write(text)
		return err
	})
}

// replace replaces a file as a whole or not at all.
func (d *Directory) replace(name string, write func(io.Writer) error) error {
	f, err := d.root.Create(temporaryFile)
	if err == nil {
		err = cmp.Or(write(f), f.Sync(), f.Close())
	}
	if err == nil {
		err = cmp.Or(d.root.Rename(temporaryFile, name), d.lock.Sync()) // the sync of the directory puts the rename on disk
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", filepath.Join(d.Path, name), err)
	}
	return nil
}

// Start returns an empty place for the files of the next run.
func (d *Directory) Start() (*Files, error) {
	if err := cmp.Or(d.root.RemoveAll(unfinishedDir), d.root.MkdirAll(unfinishedDir, 0o755)); err != nil {
		return nil, err
	}
	return &Files{Path: filepath.Join(d.Path, unfinishedDir), root: d.root, dir: unfinishedDir, left: MaxPodSize}, nil
}

// Finish completes the record from the files of the run that Start began, gives the verdict, and adds the run.
// A failed run is rejected, and so is an invalid run since version v1alpha2. A rejected run gets an Attempt above 0.
// A single rename makes a run count, so the run is whole or missing if this process is killed.
func (d *Directory) Finish(r *Record) error {
	r.checkDigests(d.Records)
	if _, err := d.analyse(unfinishedDir, r, func(*Pod, sample) {}); err != nil {
		return err
	}
	list := &d.Records
	rejectedAsInvalid := r.Verdict == Invalid && d.rules.Judged
	if r.Verdict == Failed || rejectedAsInvalid {
		list = &d.Rejected
		r.Attempt = 1
		for _, earlier := range d.Rejected {
			if earlier.Combination == r.Combination && earlier.Repetition == r.Repetition {
				r.Attempt = earlier.Attempt + 1
			}
		}
		for i := range r.Warnings {
			r.Warnings[i].Run = r.Name() // the name has gained the attempt
		}
	}
	if err := d.writeJSON(path.Join(unfinishedDir, recordFile), r); err != nil {
		return err
	}
	if err := cmp.Or(d.root.MkdirAll(path.Dir(r.Dir()), 0o755), d.root.RemoveAll(r.Dir()), d.root.Rename(unfinishedDir, r.Dir())); err != nil {
		return err
	}
	*list = append(*list, *r)
	sortRecords(*list)
	return nil
}

// All returns the runs that count, and then the rejected runs.
func (d *Directory) All() []Record { return slices.Concat(d.Records, d.Rejected) }
