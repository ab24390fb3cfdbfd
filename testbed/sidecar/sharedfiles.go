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

// create creates the shared files. Every user may write to the journal and the samples,
// because the containers of a pod may run as different users.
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
	hook := v.runPath(pythonHookFile)
	return errors.Join(os.WriteFile(hook, pythonHook, 0o644), os.Chmod(hook, 0o644))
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
	ok = json.Unmarshal(readPolled(v.runPath(controlFile)), &c) == nil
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
