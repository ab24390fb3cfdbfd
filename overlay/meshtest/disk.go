package meshtest

import (
	"io/fs"
	"maps"
	"slices"
	"sync"
)

// Disk has the files of a member. A change is visible at once, but survives a crash only after [Disk.Sync].
// No method takes time, so a program may hold a mutex meanwhile. A Disk is safe for concurrent use.
//
// Each run of a member has its own Disk. After the run, all methods return [ErrCrashed] or [ErrStopped].
type Disk struct {
	mu         sync.Mutex        // guards all below
	files      map[string][]byte // the visible content; bytes within a slice's length never change, so flushed can share them
	flushed    map[string][]byte // the content that survives a crash
	err        error             // ErrCrashed or ErrStopped after the run has ended
	beforeSync func()            // crashes the member at the start of Sync; nil unless InjectFaults has prepared that
}

func newDisk(files map[string][]byte) *Disk {
	d := &Disk{files: make(map[string][]byte)}
	for name, b := range files {
		d.files[name] = slices.Clip(b) // Append then copies, and does not write into memory that the last run's Disk shares
	}
	d.flushed = maps.Clone(d.files)
	return d
}

// ReadFile returns the content of a file, or an error that matches fs.ErrNotExist.
func (d *Disk) ReadFile(name string) ([]byte, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.err != nil {
		return nil, d.err
	}
	b, exists := d.files[name]
	if !exists {
		return nil, &fs.PathError{Op: "read", Path: name, Err: fs.ErrNotExist}
	}
	return slices.Clone(b), nil
}

// WriteFile creates or replaces a file.
func (d *Disk) WriteFile(name string, b []byte) error {
	return d.change(func() { d.files[name] = slices.Clone(b) })
}

// Append adds to the end of a file, and creates the file if necessary.
func (d *Disk) Append(name string, b []byte) error {
	return d.change(func() { d.files[name] = append(d.files[name], b...) })
}

// Remove deletes a file. A file that does not exist is no error.
func (d *Disk) Remove(name string) error {
	return d.change(func() { delete(d.files, name) })
}

// Sync flushes all changes. [Planet.InjectFaults] may crash the member in this call, before anything is flushed.
func (d *Disk) Sync() error {
	d.mu.Lock()
	crash := d.beforeSync
	d.mu.Unlock()
	if crash != nil {
		crash()
	}
	return d.change(func() { d.flushed = maps.Clone(d.files) })
}

// change calls f under the lock, unless the run has ended. It returns d.err.
func (d *Disk) change(f func()) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.err == nil {
		f()
	}
	return d.err
}

func (d *Disk) setBeforeSync(f func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.beforeSync = f
}

// crash makes all later calls return ErrCrashed, so the changes that are not flushed are lost. It first calls crashRest
// under the lock, so that no call of the Disk returns while the rest of the member crashes.
func (d *Disk) crash(crashRest func()) {
	_ = d.change(func() { // does nothing if the run has ended already
		crashRest()
		d.err = ErrCrashed
	})
}

func (d *Disk) hasCrashed() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.err == ErrCrashed
}

// close flushes all changes, as the kernel does after a program has exited.
func (d *Disk) close() {
	_ = d.change(func() { // does nothing after a crash
		d.flushed = d.files
		d.err = ErrStopped
	})
}

// next returns the Disk of the next run.
func (d *Disk) next() *Disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	return newDisk(d.flushed)
}
