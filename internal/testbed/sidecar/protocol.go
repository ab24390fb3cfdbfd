package sidecar

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// This file defines how the runner, which is kubectl planet run, talks to a pod. The runner executes the command record in
// the sidecar. It writes each Control to the standard input of record, which stores the Control in controlFile. The
// supervisors and the command barrier poll that file, and append an Entry to JournalFile for each thing that happens.
// record sends the new bytes of the journal and of the other files back to the runner, as Frames.

// Protocol is the value of the key "protocol" in planet-info if the cluster's planet-agent has supervise and record.
const Protocol = "2"

// Revision is the value of the key "revision" in planet-info. It counts additions to the Protocol, which older runners
// ignore. Revision 1 has CPU waiting times, rounds of barriers, and partitions of pods.
// Revision 2 has Entry.Awake, Control.Choice, one-way partitions, and the command unpack.
const Revision = 2

// RunDir is the volume that the containers of a pod share with the sidecar.
const (
	RunDir     = "/planet-run"
	RunProgram = RunDir + Program // a copy, for the user's containers
)

// Files in RunDir, beside CONTAINER.log.
const (
	JournalFile = "journal.jsonl" // an Entry on each line
	ScrapedFile = "scraped.csv"   // like MetricsFile
	controlFile = "control.json"
	deletedFile = "deleted" // exists if the pod is being deleted during the run
	lockFile    = "lock"    // each supervisor and the sidecar hold a shared lock until their journal is complete
)

// Action is what an event does to the processes of a pod.
type Action string

// The actions.
const (
	Kill    Action = "kill"    // SIGKILL; the program stays down
	Restart Action = "restart" // SIGTERM, SIGKILL after the grace period, and a new start
	Pause   Action = "pause"   // SIGSTOP
	Start   Action = "start"   // starts a program that is down, and resumes a paused program
)

// Control is all that the runner wants of a pod. Each Control replaces the previous, so a lost message does no harm.
type Control struct {
	Held     bool                 `json:"held,omitempty"`     // the programs do not start until an Order starts them
	Orders   []Order              `json:"orders,omitempty"`   // all orders so far; the runner only appends
	Barriers map[string]time.Time `json:"barriers,omitempty"` // when each barrier is first released; zero until that is known
	Rounds   map[string]Round     `json:"rounds,omitempty"`   // the last released round of each barrier
	Stop     bool                 `json:"stop,omitempty"`     // the run is over
	Choice   time.Time            `json:"choice,omitzero"`    // when the runner next reads the pod's samples to choose the pods of an event
}

// pollInterval returns how long to wait before the next look at the pod's files. That is normally interval. The wait
// shrinks as the Choice approaches, and stays short for a second after it, because samples and orders must then pass quickly.
func (c Control) pollInterval() time.Duration {
	const shortest = 10 * time.Millisecond
	if left := time.Until(c.Choice); left > -time.Second {
		return min(interval, max(shortest, left/2))
	}
	return interval
}

// Round is a release of a barrier.
type Round struct {
	Number int       `json:"number"` // from 1
	At     time.Time `json:"at"`
}

// Order is an action at a time.
type Order struct {
	At     time.Time `json:"at"`
	Action Action    `json:"action"`
}

// Entry is a line of the journal. Each entry sets only the fields for the event that it reports.
type Entry struct {
	Time      time.Time         `json:"time"`
	Container string            `json:"container,omitempty"`
	Order     int               `json:"order,omitempty"`     // the number of the Order that began at Time, from 1
	Exit      *int              `json:"exit,omitempty"`      // the program exited by itself, with this code
	Stopped   *int              `json:"stopped,omitempty"`   // the program exited at the end of the run, with this code
	Throttled int               `json:"throttled,omitempty"` // CFS periods since the previous entry
	OOMKills  int               `json:"oomKills,omitempty"`  // since the previous entry
	Barrier   string            `json:"barrier,omitempty"`   // the pod has arrived at this barrier, and waits there
	Round     int               `json:"round,omitempty"`     // the round of Barrier, if the program has named a round
	CPUWait   time.Duration     `json:"cpuWait,omitempty"`   // how long the program waited for a CPU, in the Period before Time
	CPUTime   time.Duration     `json:"cpuTime,omitempty"`   // how long the program ran in the Period
	Period    time.Duration     `json:"period,omitempty"`
	TCP       map[string]string `json:"tcp,omitempty"`     // sysctls of the pod
	Problem   string            `json:"problem,omitempty"` // why something is not recorded
	Awake     *Awake            `json:"awake,omitempty"`
}

// Awake is a period in which the sidecar ran without a stall. The period ends at the Time of its Entry.
type Awake struct {
	Since time.Time `json:"since"`
	ToEnd bool      `json:"toEnd,omitempty"` // the period includes the end of the run
}

// Frame is a line of the output of record. Size bytes of the file follow it. An Offset of 0 replaces the file.
type Frame struct {
	Time   time.Time `json:"time"`
	File   string    `json:"file,omitempty"` // a name in RunDir, or "outputs/NAME"; empty in the first frame
	Offset int64     `json:"offset,omitempty"`
	Size   int64     `json:"size,omitempty"`
}

// MaxFrame is the largest Size.
const MaxFrame = 256 << 10

// interval is how often the programs in a pod look for changes of its files.
const interval = 200 * time.Millisecond

// volumes is the directory that has RunDir and OutputDir: the root directory, except in tests.
type volumes string

// runPath returns the path of a file in RunDir.
func (v volumes) runPath(name string) string { return filepath.Join(string(v), RunDir, name) }

// outputPath returns the path of a file in OutputDir.
func (v volumes) outputPath(name string) string { return filepath.Join(string(v), OutputDir, name) }

// install copies this program to RunProgram, and creates the shared files.
func (v volumes) install() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	in, err := os.Open(self)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(v.runPath(Program), os.O_WRONLY|os.O_CREATE, 0o755)
	if err != nil {
		return err
	}
	_, err = out.ReadFrom(in)
	return errors.Join(err, out.Chmod(0o755), out.Close(), v.create())
}

// create creates the shared files. Every user may write them, because the containers of a pod may run as different users.
func (v volumes) create() error {
	const mode = 0o666
	for _, name := range []string{v.runPath(JournalFile), v.runPath(lockFile), v.outputPath(MetricsFile)} {
		f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE, mode)
		if err != nil {
			return err
		}
		if err := errors.Join(f.Chmod(mode), f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// appendTo adds text to a file in RunDir with a single write, so that the lines of several writers do not mix.
func (v volumes) appendTo(name string, text []byte) error {
	f, err := os.OpenFile(v.runPath(name), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	return errors.Join(err, f.Close())
}

// journal appends an entry to JournalFile. An entry without a Time gets the current time.
func (v volumes) journal(e Entry) error {
	if e.Time.IsZero() {
		e.Time = time.Now()
	}
	line, _ := json.Marshal(e) // fails only for a year above 9999
	return v.appendTo(JournalFile, append(line, '\n'))
}

// control reads the last Control that the runner has sent. Before the first Control, ok is false.
func (v volumes) control() (c Control, ok bool) {
	text, err := os.ReadFile(v.runPath(controlFile))
	ok = err == nil && json.Unmarshal(text, &c) == nil
	return c, ok
}

// holdLock takes a shared lock on lockFile. awaitPrograms then waits until the caller closes the returned file.
func (v volumes) holdLock() (*os.File, error) {
	lock, err := os.Open(v.runPath(lockFile))
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_SH); err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return lock, nil
}

// awaitPrograms waits until all callers of holdLock have released the lock. Then all supervised programs have ended
// permanently, and the journal is complete.
func (v volumes) awaitPrograms(ctx context.Context) error {
	f, err := os.Open(v.runPath(lockFile))
	if err != nil {
		return err
	}
	defer f.Close()
	return poll(ctx, func() (bool, error) { return unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) == nil, nil })
}
