package hosttest

import (
	"bytes"
	"context"
	"fmt"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// fakeUnit stands for a transient systemd unit: a script that runs independently of the call that started it.
// kubeinit runs long commands in such units, so that a command survives a broken connection. A later call with the same
// unit name and command waits for the existing run, and does not start the command again.
type fakeUnit struct {
	program string // the arguments and the environment, which identify the command
	stop    context.CancelFunc
	done    chan struct{} // closed when result is set
	result  Result
}

// RunUnit implements host.RunUnit. The scripted command keeps running when ctx ends.
func (f *Fake) RunUnit(ctx context.Context, unit string, c host.Command) (host.Output, error) {
	u, err := f.ensureUnit(ctx, unit, c)
	if err != nil {
		return host.Output{}, err
	}
	select {
	case <-u.done:
	case <-ctx.Done():
		return host.Output{}, fmt.Errorf("%s: unit kubeinit-%s goes on without us: %w", f.name, unit, context.Cause(ctx))
	}
	f.mu.Lock()
	if f.units[unit] == u {
		delete(f.units, unit)
	}
	f.mu.Unlock()
	r := u.result
	r.Stdout, r.Stderr = r.Stdout+r.Stderr, "" // a unit has only one output stream
	return f.result(ctx, c, r)
}

// ensureUnit returns the existing unit if that unit is running c or has completed c successfully. It fails if the unit
// is running another command. Otherwise it starts c as a new unit.
func (f *Fake) ensureUnit(ctx context.Context, unit string, c host.Command) (*fakeUnit, error) {
	if err := f.begin(ctx, "run", strings.Join(c.Args, " ")); err != nil {
		return nil, err
	}
	program := fmt.Sprintf("%q %q", c.Args, c.Env)
	f.mu.Lock()
	old := f.units[unit]
	f.mu.Unlock()
	if old != nil {
		running := true
		select {
		case <-old.done:
			running = false
		default:
		}
		succeeded := !running && old.result.Code == 0 && old.result.Err == nil
		switch {
		case running && old.program != program:
			return nil, fmt.Errorf("%s: unit kubeinit-%s: %w", f.name, unit, host.ErrUnitBusy)
		case old.program == program && (running || succeeded):
			return old, nil
		}
	}
	var stdin bytes.Buffer
	if c.Stdin != nil {
		if _, err := stdin.ReadFrom(c.Stdin); err != nil {
			return nil, fmt.Errorf("unit kubeinit-%s: standard input: %w", unit, err)
		}
	}
	own, stop := context.WithCancel(context.WithoutCancel(ctx))
	u := &fakeUnit{program: program, stop: stop, done: make(chan struct{})}
	f.mu.Lock()
	f.units[unit] = u
	f.mu.Unlock()
	run := f.recordCall(c).run
	go func() { // ends with the script, which StopUnit can end
		defer close(u.done)
		defer stop()
		u.result = run(own, Call{Host: f, Args: c.Args, Env: c.Env, Stdin: stdin.String()})
	}()
	return u, nil
}

// StopUnit is called by host.StopUnit.
func (f *Fake) StopUnit(_ context.Context, unit string) error {
	f.mu.Lock()
	u := f.units[unit]
	delete(f.units, unit)
	f.mu.Unlock()
	if u != nil {
		u.stop()
		<-u.done
	}
	return nil
}
