// Package phase defines the steps that build a cluster. It runs the steps in the order of their dependencies, in
// parallel where possible, and rolls them back after a failure.
//
// A phase is a named group of steps, such as "prepare". Only Step.Needs orders the steps of different hosts.
package phase

import (
	"context"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// Name is the name of a phase.
type Name string

// The phases, in their order.
const (
	Connect Name = "connect"
	Mesh    Name = "mesh"
	Matrix  Name = "matrix"
	Decide  Name = "decide"
	Prepare Name = "prepare"
	Proxy   Name = "proxy"
	Init    Name = "init"
	JoinCP  Name = "join-cp"
	Join    Name = "join"
	Backup  Name = "backup"        // Backup, Planes and Nodes belong to an upgrade
	Planes  Name = "control-plane" // API servers and the other control-plane components
	Nodes   Name = "nodes"         // kubelets
	PodNet  Name = "podnet"
	Policy  Name = "policy"
	Verify  Name = "prove"
	Report  Name = "report"
	Restore Name = "restore" // restores etcd; an installation does not have this phase
)

// Order lists all phases in their order.
var Order = []Name{Connect, Mesh, Matrix, Decide, Prepare, Proxy, Init, JoinCP, Join, Backup, Planes, Nodes, PodNet, Policy, Verify, Report, Restore}

// Secret replaces a confidential value in a Change.
const Secret = "(secret)"

// Change is one difference between the current and the desired state. Confidential values are replaced by Secret.
type Change struct {
	What string `json:"what"` // "file /etc/hosts"
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`
	// Destroys says what is lost permanently. Every change that runs kubeadm reset, deletes a directory or replaces
	// etcd's data sets this field; see Executor.Approve.
	Destroys string `json:"destroys,omitempty"`
	// Edits says that the change is to the content of a file that exists. Even the summary of a plan shows such a change.
	Edits bool `json:"-"`
}

// String returns the change as "what: from -> to". The text is one line, unless a value contains a newline.
func (c Change) String() string {
	switch {
	case c.From == "" && c.To == "":
		return c.What
	case c.From == "":
		return c.What + ": " + c.To
	case c.To == "":
		return c.What + ": " + c.From + " -> nothing"
	}
	return c.What + ": " + c.From + " -> " + c.To
}

// Action brings one resource of a host to a desired state. Every method inspects the host itself. The only state
// between calls is the host's journal, which Apply and Undo get with journal.From. An action is used for one host at
// a time.
type Action interface {
	// String is one line: "file /etc/containerd/config.toml".
	String() string
	// Observe returns the necessary changes, and changes nothing. Its result must not depend on whether the step's
	// dependencies have run, so that a plan shows exactly what the run will do.
	Observe(ctx context.Context, h host.Host) ([]Change, error)
	// Apply is called if Observe has returned changes.
	Apply(ctx context.Context, h host.Host, log func(line string)) error
	// Verify is called after Apply, and fails if the host is not in the desired state.
	Verify(ctx context.Context, h host.Host) error
	// Undo restores the state before Apply. It is idempotent, and also works after a partial Apply.
	Undo(ctx context.Context, h host.Host) error
}

// Step is an action on one host in one phase, with its dependencies.
type Step struct {
	// ID has the form phase/host/name, and is unique in a plan.
	ID     string
	Phase  Name
	Host   string // name in the inventory
	Action Action
	// Needs lists the IDs of the steps that must complete first. An entry that ends in a slash stands for all other
	// steps with that prefix, such as "prepare/node1/". Such an entry must match at least one step, unless it names a
	// whole phase. If several steps of a host are ready, they run in the order in which the Executor got them.
	Needs []string
	// Retry is how often Apply and Verify are tried again.
	Retry int
	// UndoOnFailure rolls the step back if it fails, or if a later step of the same host and run fails. The changes
	// of other steps stay, and the next run resumes from them.
	UndoOnFailure bool
	// Stays limits UndoOnFailure to the step's own failure: once the step is done, later failures do not roll it back.
	Stays bool
	// Exclusive makes the step's changes while no other step runs. Steps that restart etcd or
	// an API server set it: with fewer than three control planes, the API is down meanwhile.
	Exclusive bool
}

// EventKind is the type of an event.
type EventKind string

// The kinds of events.
const (
	Started   EventKind = "started"    // the inspection of a step has begun
	Observed  EventKind = "observed"   // a plan knows the step's changes
	Line      EventKind = "output"     // Text is a line that a command wrote
	Done      EventKind = "done"       // the step's changes are made and verified
	Unchanged EventKind = "unchanged"  // there was nothing to do
	Failed    EventKind = "error"      // Text says why; the step's host stops
	Blocked   EventKind = "blocked"    // the step is left out; Text says why
	Undone    EventKind = "undone"     // the step was rolled back
	PhaseDone EventKind = "phase-done" // no step of the phase is left
)

// Event reports the progress of a run.
type Event struct {
	Time    time.Time `json:"time"`
	Host    string    `json:"host,omitempty"`
	Phase   Name      `json:"phase,omitempty"`
	Step    string    `json:"step,omitempty"`
	Kind    EventKind `json:"kind"`
	Text    string    `json:"text,omitempty"`
	Changes []Change  `json:"changes,omitempty"`
	// Duration is how long the step or phase took, in nanoseconds, at its end.
	Duration time.Duration `json:"duration,omitempty"`
}
