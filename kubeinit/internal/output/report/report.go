// Package report stores the history of kubeinit apply in a file, and renders it as text.
//
// Each kubeinit apply is a Run. A run records how long it took, what it changed, and the measurements of the path from
// each host to each other host (a Pair). Each control plane stores the latest runs as a File.
//
// All functions are pure: they use no clock, file or network. The input comes from hosts, which may be compromised.
// A File is therefore bounded in every respect, and its strings have the type Text, which cannot send control sequences
// to a terminal.
package report

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"
)

// File is the history that each control plane stores: the latest runs, the oldest first.
type File struct {
	Format int   `json:"format"`
	Runs   []Run `json:"runs"`
}

// Format is the version of the JSON form of File. The version changes when a reader of the old form would misunderstand
// the new form. Fields may be added without a new version.
const Format = 1

// Bounds of a file. A run of the reference deployment, seven hosts, has some 10 KiB.
const (
	MaxRuns = 20      // the number of runs that a file keeps
	MaxSize = 2 << 20 // bytes of the largest file that is written or read
	// The limits of the lists and numbers in a file that is read.
	maxHosts  = 1000
	maxPairs  = 100_000
	maxList   = 10_000
	maxNumber = 1_000_000_000
	maxName   = 63 // bytes of a host's or a site's name: a DNS label, RFC 1123
)

// Result is how a run ended.
type Result string

// The results of runs.
const (
	Done        Result = "done"
	Failed      Result = "failed"
	Interrupted Result = "interrupted"
)

// Run is one kubeinit apply that got far enough to begin changing hosts, or to find that nothing had to change.
// In JSON, durations are in nanoseconds.
type Run struct {
	Number   int           `json:"number"` // counts from 1; set by File.Add
	Cluster  Text          `json:"cluster"`
	Began    time.Time     `json:"began"`
	Took     time.Duration `json:"took"`
	Who      Text          `json:"who"`      // user@machine
	Kubeinit Text          `json:"kubeinit"` // the version of kubeinit
	Result   Result        `json:"result"`
	Changes  int           `json:"changes"` // the number of changes that the run made
	// Kubernetes is the version that was decided on.
	Kubernetes Text      `json:"kubernetes"`
	Phases     []Phase   `json:"phases"` // in their order
	Hosts      []Host    `json:"hosts"`  // in the order of the inventory
	Decisions  Decisions `json:"decisions"`
	// Pairs are what the hosts measured in this run, for each direction. If the file would become too large, older runs
	// lose their pairs first, and PairsDropped is then set.
	Pairs        []Pair    `json:"pairs,omitempty"`
	PairsDropped bool      `json:"pairsDropped,omitempty"`
	Failures     []Failure `json:"failures,omitempty"`
	// Undo are the commands that roll hosts back.
	Undo []Undo `json:"undo"`
}

// Phase is how long a phase took, from the beginning of its first step to the end of its last step. A phase is a group
// of steps with one purpose, such as the preparation of the hosts. Phases overlap.
type Phase struct {
	Name Text          `json:"name"`
	Took time.Duration `json:"took"`
}

// Host is a host and what runs there.
type Host struct {
	Name  Text   `json:"name"`
	Site  Text   `json:"site"`
	Roles []Text `json:"roles"`
	// Kubernetes is the version of the kubelet. Each of the four versions is empty if it is not known.
	Kubernetes Text `json:"kubernetes,omitempty"`
	Containerd Text `json:"containerd,omitempty"`
	Kernel     Text `json:"kernel,omitempty"`
	OS         Text `json:"os,omitempty"`
	// Took is the time from the beginning of the host's first step to the end of its last step.
	// Worked is the part of that time in which the host did not wait for other hosts.
	Took    time.Duration `json:"took"`
	Worked  time.Duration `json:"worked"`
	Changes int           `json:"changes"` // the number of changes that the run made on the host
}

// Decisions are the parameters with which the cluster is built. plan.Decisions documents them.
type Decisions struct {
	// Kept is true if the decisions come from an earlier run.
	Kept          bool          `json:"kept"`
	First         Text          `json:"first"`     // the first control plane
	Leader        Text          `json:"leader"`    // the etcd leader
	Heartbeat     time.Duration `json:"heartbeat"` // etcd's heartbeat interval
	Election      time.Duration `json:"election"`  // etcd's election timeout
	RTT           time.Duration `json:"rtt"`
	MTU           int           `json:"mtu"` // the pod MTU, in bytes
	Endpoint      Text          `json:"endpoint"`
	ServiceSubnet Text          `json:"serviceSubnet"`
	PodSupernet   Text          `json:"podSupernet"`
	Blocks        []Range       `json:"blocks"` // the pod range of each site
	Nodes         []Range       `json:"nodes"`  // the pod range of each node
}

// Range is the pod address range of a site or of a node.
type Range struct {
	Name   Text `json:"name"`
	Prefix Text `json:"prefix"`
}

// Pair is what was measured from one host to another.
type Pair struct {
	From Text `json:"from"`
	To   Text `json:"to"`
	// P50 and P99 are percentiles of the round-trip time. They are 0 if no datagram was answered.
	P50 time.Duration `json:"p50,omitempty"`
	P99 time.Duration `json:"p99,omitempty"`
	// Sent datagrams were sent in this direction, and Received arrived; Sent is 0 if that is not known.
	Sent     int `json:"sent,omitempty"`
	Received int `json:"received,omitempty"`
	// MTU is the length of the largest IP packet that arrives, 0 if not known.
	MTU int `json:"mtu,omitempty"`
	// Offset is how far the clock of To is ahead, nil if not known.
	Offset *time.Duration `json:"offset,omitempty"`
}

// Failure is a step that did not succeed.
type Failure struct {
	Step    Text `json:"step"`
	Host    Text `json:"host"`
	Error   Text `json:"error"`
	Command Text `json:"command,omitempty"`
	Code    int  `json:"code,omitempty"` // exit status of Command
	Hint    Text `json:"hint,omitempty"`
	// Undone are the steps that were rolled back. NotUndone are the steps whose rollback failed, with the reason.
	Undone    []Text `json:"undone,omitempty"`
	NotUndone []Text `json:"notUndone,omitempty"`
}

// Undo is a command that rolls back the changes of kubeinit.
type Undo struct {
	Host    Text `json:"host,omitempty"` // empty if the command rolls back all hosts
	Command Text `json:"command"`
}

// Last returns the newest run, nil if there is none.
func (f *File) Last() *Run {
	if len(f.Runs) == 0 {
		return nil
	}
	return &f.Runs[len(f.Runs)-1]
}

// Run returns the run of that number, nil if it is not kept.
func (f *File) Run(number int) *Run {
	for i := range slices.Backward(f.Runs) {
		if f.Runs[i].Number == number {
			return &f.Runs[i]
		}
	}
	return nil
}

// Add appends a run and gives it the next number. Add then drops what exceeds MaxRuns or MaxSize; see dropRun and shrink.
func (f *File) Add(r Run) {
	r.Number = 1
	if last := f.Last(); last != nil {
		r.Number = last.Number + 1
	}
	f.Runs = append(slices.Clone(f.Runs), r)
	for len(f.Runs) > MaxRuns {
		f.dropRun()
	}
	f.shrink()
}

// dropRun removes the oldest run that succeeded without a change, or else the oldest run. The run that built the cluster
// therefore stays longer than runs that changed nothing. The newest run always stays.
func (f *File) dropRun() {
	older := f.Runs[:len(f.Runs)-1]
	withoutChange := slices.IndexFunc(older, func(r Run) bool { return r.Result == Done && r.Changes == 0 })
	i := max(withoutChange, 0) // the oldest run if every run has changed something
	f.Runs = slices.Delete(f.Runs, i, i+1)
}

// shrink drops data until the file has at most MaxSize bytes: first the pairs of older runs, then older runs, and last
// the pairs of the newest run.
func (f *File) shrink() {
	for i := range f.Runs {
		if f.size() <= MaxSize {
			return
		}
		if i < len(f.Runs)-1 {
			f.Runs[i].dropPairs()
		}
	}
	for len(f.Runs) > 1 && f.size() > MaxSize {
		f.dropRun()
	}
	if f.size() > MaxSize {
		f.Last().dropPairs()
	}
}

func (r *Run) dropPairs() {
	if len(r.Pairs) > 0 {
		r.PairsDropped = true
	}
	r.Pairs = nil
}

// size returns the length of the file's JSON form.
func (f *File) size() int {
	b, err := json.Marshal(f)
	if err != nil {
		return 0 // Encode reports the error.
	}
	return len(b) + len("\n") // as Encode writes the file
}

// Merge returns the runs of all files, each once, sorted by number and then by time. Files may be nil.
// The files of several control planes can have different runs under one number, so the number alone identifies no run.
func Merge(files ...*File) *File {
	out := &File{Format: Format}
	for _, f := range files {
		if f == nil {
			continue
		}
		for _, r := range f.Runs {
			same := func(x Run) bool { return x.Number == r.Number && x.Began.Equal(r.Began) && x.Who == r.Who }
			if !slices.ContainsFunc(out.Runs, same) {
				out.Runs = append(out.Runs, r)
			}
		}
	}
	slices.SortStableFunc(out.Runs, func(a, b Run) int {
		if a.Number != b.Number {
			return a.Number - b.Number
		}
		return a.Began.Compare(b.Began)
	})
	return out
}

// Encode gives the JSON form.
func (f *File) Encode() ([]byte, error) {
	f.Format = Format
	b, err := json.Marshal(f)
	if err != nil {
		return nil, fmt.Errorf("encode report: %w", err)
	}
	if len(b) >= MaxSize {
		return nil, fmt.Errorf("report of %d bytes: larger than %d", len(b), MaxSize)
	}
	return append(b, '\n'), nil
}

// ErrNewer means that a later version of kubeinit wrote the file in a later format. The caller must not replace such a file.
var ErrNewer = errors.New("a newer kubeinit wrote it")

// Decode reads what Encode wrote. It ignores unknown fields, which a later version may have added. The error matches
// ErrNewer if the file has a later format.
func Decode(b []byte) (*File, error) {
	if len(b) > MaxSize {
		return nil, fmt.Errorf("report: larger than %d bytes", MaxSize)
	}
	var raw struct {
		Format int               `json:"format"`
		Runs   []json.RawMessage `json:"runs"` // decoded only after their number has been checked
	}
	if err := json.Unmarshal(b, &raw); err != nil {
		return nil, fmt.Errorf("report: %w", err)
	}
	switch {
	case raw.Format > Format:
		return nil, fmt.Errorf("report: format %d: %w", raw.Format, ErrNewer)
	case raw.Format != Format:
		return nil, fmt.Errorf("report: format %d; this kubeinit knows format %d", raw.Format, Format)
	case len(raw.Runs) > MaxRuns:
		return nil, fmt.Errorf("report: %d runs", len(raw.Runs))
	}
	f := &File{Format: Format, Runs: make([]Run, len(raw.Runs))}
	for i, r := range raw.Runs {
		if err := json.Unmarshal(r, &f.Runs[i]); err != nil {
			return nil, fmt.Errorf("report: %w", err)
		}
	}
	if err := f.check(); err != nil {
		return nil, fmt.Errorf("report: %w", err)
	}
	return f, nil
}

// check refuses a file that kubeinit cannot have written: its runs are out of order, or a run is invalid.
func (f *File) check() error {
	for i := range f.Runs {
		r := &f.Runs[i]
		if i > 0 && r.Number < f.Runs[i-1].Number {
			return fmt.Errorf("run %d after run %d", r.Number, f.Runs[i-1].Number)
		}
		if err := r.check(); err != nil {
			return fmt.Errorf("run %d: %w", r.Number, err)
		}
	}
	return nil
}

// check refuses a run whose number, time, result, lists or host names are out of bounds.
func (r *Run) check() error {
	year := r.Began.UTC().Year()
	longestOtherList := max(len(r.Phases), len(r.Failures), len(r.Undo), len(r.Decisions.Blocks), len(r.Decisions.Nodes))
	switch {
	case r.Number < 1 || r.Number > maxNumber:
		return errors.New("the number is out of range")
	case year < 2000 || year > 9000:
		return fmt.Errorf("began in the year %d", year)
	case r.Result != Done && r.Result != Failed && r.Result != Interrupted:
		return fmt.Errorf("result %.20q", string(r.Result))
	case len(r.Hosts) > maxHosts || len(r.Pairs) > maxPairs || longestOtherList > maxList:
		return errors.New("a list is too long")
	}
	for _, h := range r.Hosts {
		if len(h.Name) > maxName || len(h.Site) > maxName || len(h.Roles) > maxList {
			return fmt.Errorf("host %.20q: a name or list is too long", string(h.Name))
		}
	}
	return nil
}
