// Package actiontest has an in-memory machine that simulates the few commands that actions use. Tests apply actions to
// the machine, kill it between any two calls, and compare snapshots from before and after.
//
// A call is one use of a method of host.Host, such as Run or WriteFile.
package actiontest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// Machine is a host.Host in memory. It is safe for concurrent use.
//
// A test sets up the machine with methods such as Put and Offer, which do not count as calls. KillAfter or LoseAfter then
// chooses one call that fails, and a Cut says how much of that call still takes effect.
type Machine struct {
	name string

	mu       sync.Mutex      // guards the fields below
	files    map[string]node // by absolute path
	sysctls  map[string]string
	modules  map[string]bool // the modules that modprobe has loaded
	units    map[string]unit
	packages map[string]string   // installed versions
	held     map[string]bool     // the packages that apt-mark holds
	archive  map[string][]string // the versions that apt can install, by package
	depends  map[string][]string // the dependencies of each package
	images   map[string]bool     // containerd's images; the value says whether the image is pinned
	commands map[string]Program  // the programs that Handle has added
	calls    []string            // the log that Calls returns

	// The simulated failure, which KillAfter or LoseAfter sets.
	callsLeft int  // the remaining calls, including the call that fails; 0: the machine is dead; negative: no failure
	cut       Cut  // how much of the failing call takes effect
	recovers  bool // the machine works again after the failing call
}

// Cut says how much of a call takes effect when its reply is lost.
type Cut int

// The points at which a call can be cut.
const (
	Before Cut = iota // the call has no effect
	Torn              // an append to the journal writes half of its data; all other calls are atomic, and behave as with After
	After             // the call takes full effect
)

// Cuts lists every Cut.
var Cuts = []Cut{Before, Torn, After}

// Program simulates a command. It gets the arguments, without the command's name, and the standard input. It returns
// the output and the exit status.
type Program func(args []string, stdin []byte) (stdout string, code int)

// node is a file, a directory or a symbolic link.
type node struct {
	mode     fs.FileMode
	uid, gid int
	link     string
	data     string
}

// unit is the state of a systemd unit.
type unit struct {
	enabled bool
	active  bool
	masked  bool
	failed  bool
	loaded  string // content of the unit file when systemd read it last
	starts  int

	recentStarts int // the starts that count against startLimit
}

// ErrDead is what a machine returns once it was killed.
var ErrDead = errors.New("connection lost")

// New returns a machine with the directories that every Linux has.
func New(name string) *Machine {
	m := &Machine{
		name: name, files: map[string]node{}, sysctls: map[string]string{}, modules: map[string]bool{},
		units: map[string]unit{}, packages: map[string]string{}, held: map[string]bool{}, archive: map[string][]string{},
		depends: map[string][]string{}, images: map[string]bool{}, commands: map[string]Program{}, callsLeft: -1,
	}
	for _, dir := range []string{"/", "/etc", "/var", "/var/lib", "/usr", "/usr/local", "/usr/local/bin", "/run", "/tmp", "/etc/systemd", "/etc/systemd/system", "/sys", "/sys/module"} {
		m.files[dir] = node{mode: fs.ModeDir | 0o755}
	}
	return m
}

// Name is the name given to New.
func (m *Machine) Name() string { return m.name }

// Close does nothing.
func (m *Machine) Close() error { return nil }

// Handle adds a command, or replaces one.
func (m *Machine) Handle(name string, p Program) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.commands[name] = p
}

// Put makes a file, with the directories above it.
func (m *Machine) Put(name, data string, mode fs.FileMode, uid, gid int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.makeParents(name)
	m.files[name] = node{mode: mode, uid: uid, gid: gid, data: data}
}

// PutLink makes a symbolic link.
func (m *Machine) PutLink(name, target string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.makeParents(name)
	m.files[name] = node{mode: fs.ModeSymlink | 0o777, link: target}
}

// SetSysctl makes a kernel parameter.
func (m *Machine) SetSysctl(key, value string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.sysctls[key] = value
}

// SetUnit makes a unit with a file of its own.
func (m *Machine) SetUnit(name, content string, enabled, active bool) {
	m.Put("/etc/systemd/system/"+name, content, 0o644, 0, 0)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.units[name] = unit{enabled: enabled, active: active, loaded: content}
}

// FailUnit ends a unit with an error. systemd lists such a unit even after its file is gone.
func (m *Machine) FailUnit(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	u := m.units[name]
	u.active, u.failed = false, true
	m.units[name] = u
}

// Starts is how often a unit was started or restarted.
func (m *Machine) Starts(unit string) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.units[unit].starts
}

// Offer makes a package available to apt, with what it depends on.
func (m *Machine) Offer(name, version string, depends ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.archive[name] = append(m.archive[name], version)
	m.depends[name] = depends
}

// Install makes a package installed.
func (m *Machine) Install(name, version string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.packages[name] = version
}

// KillAfter lets the machine answer n more calls. The next call takes effect as far as cut says, and fails with ErrDead.
// All later calls fail without any effect. A negative n revives the machine.
func (m *Machine) KillAfter(n int, cut Cut) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.callsLeft = n
	m.cut = cut
	m.recovers = false
	if n >= 0 {
		m.callsLeft++ // the call that fails
	}
}

// LoseAfter is like KillAfter, but only the connection breaks. One call fails with host.ErrLost, and later calls work.
func (m *Machine) LoseAfter(n int, cut Cut) {
	m.KillAfter(n, cut)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.recovers = true
}

// Dead tells whether the machine was killed.
func (m *Machine) Dead() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.callsLeft == 0
}

// Calls returns the log of the calls, with one line for each call, and clears the log.
func (m *Machine) Calls() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	calls := m.calls
	m.calls = nil
	return calls
}

// Snapshot describes the state of the machine as text, except for the files at or below the paths in without. Machines
// with equal snapshots are in the same state.
func (m *Machine) Snapshot(without ...string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(m.files)) {
		if slices.ContainsFunc(without, func(w string) bool { return name == w || strings.HasPrefix(name, w+"/") }) {
			continue
		}
		n := m.files[name]
		fmt.Fprintf(&b, "%v %d:%d %s %q %q\n", n.mode, n.uid, n.gid, name, n.link, n.data)
	}
	for _, k := range slices.Sorted(maps.Keys(m.sysctls)) {
		fmt.Fprintf(&b, "sysctl %s=%s\n", k, m.sysctls[k])
	}
	for _, k := range slices.Sorted(maps.Keys(m.modules)) {
		fmt.Fprintf(&b, "module %s\n", k)
	}
	for _, k := range slices.Sorted(maps.Keys(m.units)) {
		u := m.units[k]
		if _, found := m.files["/etc/systemd/system/"+k]; !found && !u.enabled && !u.active {
			continue
		}
		fmt.Fprintf(&b, "unit %s enabled=%v active=%v %q\n", k, u.enabled, u.active, u.loaded)
	}
	for _, k := range slices.Sorted(maps.Keys(m.packages)) {
		fmt.Fprintf(&b, "package %s=%s held=%v\n", k, m.packages[k], m.held[k])
	}
	for _, k := range slices.Sorted(maps.Keys(m.images)) {
		fmt.Fprintf(&b, "image %s\n", k)
	}
	return b.String()
}

// call logs a call as what, and runs do unless a simulated failure prevents that. The caller holds mu.
func (m *Machine) call(ctx context.Context, what string, do func() error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	m.calls = append(m.calls, what)
	if m.callsLeft < 0 {
		return do()
	}
	if m.callsLeft == 0 {
		return ErrDead
	}
	m.callsLeft--
	if m.callsLeft > 0 {
		return do()
	}
	// This is the call that fails.
	if m.cut != Before {
		_ = do() // the call is completed, but its reply is lost
	}
	if m.recovers {
		m.callsLeft = -1
		return fmt.Errorf("%s: %s: %w", m.name, what, host.ErrLost)
	}
	return ErrDead
}

// ReadFile implements host.Host.
func (m *Machine) ReadFile(ctx context.Context, name string) (data []byte, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	err = m.call(ctx, "read "+name, func() error {
		n, found := m.files[name]
		for range 8 { // follow a bounded number of symbolic links
			if n.link == "" {
				break
			}
			n, found = m.files[path.Join(path.Dir(name), n.link)]
		}
		if !found || !n.mode.IsRegular() {
			return &fs.PathError{Op: "read", Path: name, Err: fs.ErrNotExist}
		}
		if len(n.data) > host.MaxFileSize {
			return &fs.PathError{Op: "read", Path: name, Err: fmt.Errorf("larger than %d bytes", host.MaxFileSize)}
		}
		data = []byte(n.data)
		return nil
	})
	return data, err
}

// Stat implements host.Host.
func (m *Machine) Stat(ctx context.Context, name string) (info host.Info, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	err = m.call(ctx, "stat "+name, func() error {
		n, found := m.files[name]
		if !found {
			return &fs.PathError{Op: "stat", Path: name, Err: fs.ErrNotExist}
		}
		info = host.Info{Mode: n.mode, Size: int64(len(n.data)), UID: n.uid, GID: n.gid, Link: n.link}
		return nil
	})
	return info, err
}

// WriteFile implements host.Host.
func (m *Machine) WriteFile(ctx context.Context, name string, data []byte, mode fs.FileMode) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.call(ctx, "write "+name, func() error { return m.write(name, string(data), mode) })
}

// Upload implements host.Host.
func (m *Machine) Upload(ctx context.Context, name string, r io.Reader, size int64, mode fs.FileMode) error {
	data, err := io.ReadAll(io.LimitReader(r, size+1))
	if err != nil {
		return err
	}
	if int64(len(data)) != size {
		return fmt.Errorf("upload %s: %d bytes instead of %d", name, len(data), size)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.call(ctx, "upload "+name, func() error { return m.write(name, string(data), mode) })
}

// Remove implements host.Host.
func (m *Machine) Remove(ctx context.Context, name string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.call(ctx, "remove "+name, func() error {
		if m.files[name].mode.IsDir() && len(m.below(name)) > 0 {
			return &fs.PathError{Op: "remove", Path: name, Err: errors.New("directory not empty")}
		}
		delete(m.files, name)
		return nil
	})
}

// Run implements host.Host.
func (m *Machine) Run(ctx context.Context, c host.Command) (out host.Output, err error) {
	var stdin []byte
	if c.Stdin != nil {
		if stdin, err = io.ReadAll(c.Stdin); err != nil {
			return out, err
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	err = m.call(ctx, "run "+strings.Join(c.Args, " "), func() error {
		args := c.Args
		// Skip a leading "env KEY=value ...".
		for args[0] == "env" || strings.Contains(args[0], "=") {
			args = args[1:]
		}
		program, found := m.program(args[0])
		if !found {
			return m.exitError(c, "command not found", 127)
		}
		stdout, code := program(args[1:], stdin)
		out.Stdout = stdout
		if code != 0 {
			return m.exitError(c, stdout, code)
		}
		return nil
	})
	if c.Output != nil && !errors.Is(err, ErrDead) {
		for line := range strings.Lines(out.Stdout) {
			c.Output(strings.TrimSuffix(line, "\n"))
		}
	}
	return out, err
}

// RunUnit runs a command at once, instead of as a transient unit.
func (m *Machine) RunUnit(ctx context.Context, _ string, c host.Command) (host.Output, error) {
	return m.Run(ctx, c)
}

// exitError returns the error of a command that printed text and exited with code.
func (m *Machine) exitError(c host.Command, text string, code int) error {
	e := &host.ExitError{Host: m.name, Args: c.Args, Code: code}
	if text != "" && !c.Secret {
		lines := strings.Split(strings.TrimSpace(text), "\n")
		e.Tail = lines[max(0, len(lines)-20):]
	}
	return e
}

func (m *Machine) write(name, data string, mode fs.FileMode) error {
	if m.files[name].mode.IsDir() {
		return &fs.PathError{Op: "write", Path: name, Err: errors.New("is a directory")}
	}
	m.makeParents(name)
	m.files[name] = node{mode: mode, data: data}
	return nil
}

// makeParents creates the missing directories above name.
func (m *Machine) makeParents(name string) {
	for dir := path.Dir(name); dir != "/"; dir = path.Dir(dir) {
		if _, found := m.files[dir]; found {
			return
		}
		m.files[dir] = node{mode: fs.ModeDir | 0o755}
	}
}

// below returns the paths of everything below dir, at any depth.
func (m *Machine) below(dir string) []string {
	var names []string
	for name := range m.files {
		if strings.HasPrefix(name, strings.TrimSuffix(dir, "/")+"/") && name != "/" {
			names = append(names, name)
		}
	}
	return names
}

// append appends data to a file. It appends only half of the data if the current call fails with the cut Torn.
func (m *Machine) append(name string, data []byte) {
	n := m.files[name]
	if m.callsLeft == 0 && m.cut == Torn {
		data = data[:len(data)/2]
	}
	n.data += string(bytes.Clone(data))
	m.files[name] = n
}
