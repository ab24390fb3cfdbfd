package play

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/lab/sim/trust/schedule"
)

// disk is the state directory of a machine. Each write is atomic, as overlay.Store promises.
type disk struct {
	powerOff func() // cuts the machine off the network

	mu      sync.Mutex // guards all below
	files   map[string][]byte
	process int         // only the newest may write
	fault   schedule.Op // that hits when writes reaches zero; empty: none
	writes  int
	full    bool
	crashed bool
	failed  time.Time // of the last write that failed
	hits    map[schedule.Op]int
}

var errCrashed = errors.New("the machine has crashed")

// mount returns the store of a new process.
func (d *disk) mount() store {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.process++
	d.crashed = false
	return store{d, d.process}
}

// arm makes a fault hit the n-th write from now, in place of the previous fault.
func (d *disk) arm(fault schedule.Op, n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fault, d.writes, d.full = fault, n, false
}

func (d *disk) crash() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.crashLocked()
}

func (d *disk) crashLocked() {
	d.process++
	d.crashed = true
	d.powerOff()
}

func (d *disk) state() (full, crashed bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.full, d.crashed
}

func (d *disk) lastFailure() time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.failed
}

// remove deletes a file as the operator does: no fault hits it.
func (d *disk) remove(name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.files, name)
}

func (d *disk) snapshot() map[string][]byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.files)
}

func (d *disk) restore(files map[string][]byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.files = maps.Clone(files)
}

// store is a disk as one process sees it. It implements overlay.Store.
type store struct {
	*disk
	id int
}

func (s store) Load(name string) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b, ok := s.files[name]
	if !ok {
		return nil, fmt.Errorf("%s: %w", name, fs.ErrNotExist)
	}
	return slices.Clone(b), nil
}

func (s store) Save(name string, b []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.writeLocked(); err != nil {
		return err
	}
	if s.full {
		s.failed = time.Now()
		return fmt.Errorf("store %s: %w", name, syscall.ENOSPC)
	}
	s.files[name] = slices.Clone(b)
	return nil
}

// Delete works on a full disk.
func (s store) Delete(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.writeLocked(); err != nil {
		return err
	}
	delete(s.files, name)
	return nil
}

func (store) Lock() (func() error, error) { return func() error { return nil }, nil }

// writeLocked counts a write, and returns the error of a fault that hits it.
func (s store) writeLocked() error {
	if s.id != s.process {
		return errCrashed
	}
	if s.writes--; s.fault == "" || s.writes > 0 {
		return nil
	}
	fault := s.fault
	s.fault = ""
	s.hits[fault]++
	switch fault {
	case schedule.CrashAt:
		s.crashLocked()
		return errCrashed
	case schedule.FillDisk:
		s.full = true
		return nil
	}
	s.failed = time.Now()
	return syscall.EIO
}
