// Package hosttest has an in-memory host.Host for tests. A host.Host is a machine on which kubeinit runs commands, and
// reads and writes files.
package hosttest

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"io/fs"
	"net"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// Fake is a machine in memory, for tests. It has files and directories, and runs the commands that were scripted with
// On. Any other command fails as if the program did not exist. A Fake is safe for concurrent use.
type Fake struct {
	name string

	mu          sync.Mutex                  // guards all below, and is not held while a script runs
	files       map[string]fakeFile         // by path, including directories and symbolic links
	scripts     []fakeScript                // the oldest first
	calls       []host.Command              // the commands that were run
	injectFault func(op, what string) error // the fault injection; see Break
	units       map[string]*fakeUnit        // running, or finished with a result that RunUnit has not returned yet
	closed      bool
	canceled    chan struct{} // closed by Close
}

type fakeFile struct {
	data []byte
	info host.Info
}

// fakeScript handles the commands that match pattern.
type fakeScript struct {
	pattern string
	run     func(context.Context, Call) Result
	start   func() func(line string) string // if set, the command answers line by line, and run is nil; see OnLines
}

// Call is a command that a Fake is asked to run.
type Call struct {
	Host  *Fake
	Args  []string
	Env   []string
	Stdin string
}

// Result is what a scripted command does.
type Result struct {
	Stdout, Stderr string
	Code           int
	// Err makes Run fail with this error instead of an exit status, for example with host.ErrLost.
	Err error
}

var _ host.Host = (*Fake)(nil)

// NewFake returns a machine with the directories / and /etc and no scripts.
func NewFake(name string) *Fake {
	f := &Fake{name: name, files: map[string]fakeFile{}, units: map[string]*fakeUnit{}, canceled: make(chan struct{})}
	f.mkdir("/etc")
	return f
}

// On registers script for the commands whose arguments, joined by spaces, match pattern. A "*" in pattern matches any
// text. If several patterns match, the script that was added last runs. A script must return when its context ends.
func (f *Fake) On(pattern string, script func(context.Context, Call) Result) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.scripts = append(f.scripts, fakeScript{pattern: pattern, run: script})
}

// OnOutput scripts commands that print something and succeed.
func (f *Fake) OnOutput(pattern, stdout string) {
	f.On(pattern, func(context.Context, Call) Result { return Result{Stdout: stdout} })
}

// OnLines scripts a command that answers each line of its input with one line, until the input ends, as host.Coprocess
// expects. The Fake calls start for each run of the command, so that concurrent runs share no state.
func (f *Fake) OnLines(pattern string, start func() (reply func(line string) string)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.scripts = append(f.scripts, fakeScript{pattern: pattern, start: start})
}

// Break injects faults. Every operation first calls fails, and fails with the error that it returns. op is "run", "read",
// "stat", "write" or "remove"; what is the command or the path. A nil function ends the fault injection.
func (f *Fake) Break(fails func(op, what string) error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.injectFault = fails
}

// Calls returns the commands that were run, in order, with their arguments joined by spaces. It includes the commands
// that RunUnit has started.
func (f *Fake) Calls() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := make([]string, len(f.calls))
	for i, c := range f.calls {
		out[i] = strings.Join(c.Args, " ")
	}
	return out
}

// Files returns the content of all regular files, by path.
func (f *Fake) Files() map[string]string {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := map[string]string{}
	for name, file := range f.files {
		if file.info.Mode.IsRegular() {
			out[name] = string(file.data)
		}
	}
	return out
}

// Symlink makes a symbolic link, and the directories that it needs.
func (f *Fake) Symlink(target, name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mkdir(path.Dir(name))
	f.files[name] = fakeFile{info: host.Info{Mode: fs.ModeSymlink | 0o777, Size: int64(len(target)), Link: target}}
}

// Name returns the name that NewFake got.
func (f *Fake) Name() string { return f.name }

// Run runs a scripted command.
func (f *Fake) Run(ctx context.Context, c host.Command) (host.Output, error) {
	if err := c.Validate(); err != nil {
		return host.Output{}, fmt.Errorf("%s: %w", f.name, err)
	}
	if err := f.begin(ctx, "run", strings.Join(c.Args, " ")); err != nil {
		return host.Output{}, err
	}
	script := f.recordCall(c)
	if script.start != nil { // a script of OnLines
		reply := script.start()
		for lines := bufio.NewScanner(c.Stdin); lines.Scan(); {
			c.Output(reply(lines.Text()))
		}
		return host.Output{}, nil
	}
	var stdin []byte
	if c.Stdin != nil {
		var err error
		if stdin, err = io.ReadAll(c.Stdin); err != nil {
			return host.Output{}, fmt.Errorf("%s: %s: standard input: %w", f.name, c.Args[0], err)
		}
	}
	ctx, stop := f.untilClosed(ctx)
	defer stop()
	r := script.run(ctx, Call{Host: f, Args: slices.Clone(c.Args), Env: slices.Clone(c.Env), Stdin: string(stdin)})
	return f.result(ctx, c, r)
}

// untilClosed returns a context that ends with ctx, or when the Fake is closed.
func (f *Fake) untilClosed(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() { // ends with the call
		select {
		case <-f.canceled:
			cancel(net.ErrClosed)
		case <-ctx.Done():
		}
	}()
	return ctx, func() { cancel(nil) }
}

// The limits that host.Command and host.ExitError document.
const (
	defaultLimit = 1 << 20
	tailLines    = 20
)

// result converts a script's Result to what a real host returns for c. It streams the lines to c.Output, truncates the
// output at the limit, and turns an exit status other than 0 into a host.ExitError.
func (f *Fake) result(ctx context.Context, c host.Command, r Result) (host.Output, error) {
	var out host.Output
	var lines []string
	limit := cmp.Or(max(c.Limit, 0), defaultLimit)
	// keep processes one output stream. It passes each line to c.Output and adds the line to lines, from which a
	// failure takes its tail. It returns the stream's text up to the limit.
	keep := func(text string) string {
		for line := range strings.Lines(text) {
			line = strings.ToValidUTF8(strings.TrimSuffix(strings.TrimSuffix(line, "\n"), "\r"), "\ufffd")
			lines = append(lines, line)
			if c.Output != nil {
				c.Output(line)
			}
		}
		out.Truncated = out.Truncated || len(text) > limit
		return text[:min(len(text), limit)]
	}
	out.Stdout = keep(r.Stdout)
	out.Stderr = keep(r.Stderr)
	switch {
	case ctx.Err() != nil:
		return out, fmt.Errorf("%s: %s: %w", f.name, c.Args[0], context.Cause(ctx))
	case r.Err != nil:
		return out, fmt.Errorf("%s: %w", f.name, r.Err)
	case r.Code != 0:
		e := &host.ExitError{Host: f.name, Args: c.Args, Code: r.Code}
		if !c.Secret {
			e.Tail = lines[max(0, len(lines)-tailLines):]
		}
		return out, e
	}
	return out, nil
}

// recordCall adds c to the list of calls, and returns the script for c. The default script fails like a missing program.
func (f *Fake) recordCall(c host.Command) fakeScript {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls = append(f.calls, c)
	text := strings.Join(c.Args, " ")
	for _, s := range slices.Backward(f.scripts) {
		if matches(s.pattern, text) {
			return s
		}
	}
	return fakeScript{run: func(context.Context, Call) Result {
		return Result{Stderr: "sh: 1: exec: " + c.Args[0] + ": not found\n", Code: 127}
	}}
}

// matches reports whether text matches pattern, in which "*" stands for any text.
func matches(pattern, text string) bool {
	parts := strings.Split(pattern, "*")
	if len(parts) == 1 {
		return pattern == text
	}
	if !strings.HasPrefix(text, parts[0]) {
		return false
	}
	text = text[len(parts[0]):]
	last := parts[len(parts)-1]
	// The first part is a prefix of the text, and the last part is a suffix. The other parts must occur in order between them.
	for _, p := range parts[1 : len(parts)-1] {
		i := strings.Index(text, p)
		if i < 0 {
			return false
		}
		text = text[i+len(p):]
	}
	return strings.HasSuffix(text, last)
}

// begin is called at the start of every operation. It fails if the Fake is closed, ctx has ended, or Break injects a fault.
func (f *Fake) begin(ctx context.Context, op, what string) error {
	f.mu.Lock()
	breaks, closed := f.injectFault, f.closed
	f.mu.Unlock()
	if closed {
		return fmt.Errorf("%s: %w", f.name, net.ErrClosed)
	}
	if ctx.Err() != nil {
		return fmt.Errorf("%s: %s %s: %w", f.name, op, what, context.Cause(ctx))
	}
	if breaks != nil {
		if err := breaks(op, what); err != nil {
			return fmt.Errorf("%s: %s %s: %w", f.name, op, what, err)
		}
	}
	return nil
}

// Close makes every further call fail, and ends the calls in progress.
func (f *Fake) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.closed {
		f.closed = true
		close(f.canceled)
	}
	return nil
}
