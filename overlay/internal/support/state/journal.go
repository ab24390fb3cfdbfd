package state

import (
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// filePending is the write-ahead log: a list in which names and contents alternate. Its name ends in .key, because it may
// contain keys.
const filePending = "pending.key"

// deletion precedes the name of a File that Deleted returns.
const deletion = "-"

// Deleted returns a File that deletes name.
func Deleted(name string) File { return File{Name: deletion + name} }

// target returns the name of the file that f stands for, and whether f deletes that file.
func (f File) target() (name string, deletes bool) { return strings.CutPrefix(f.Name, deletion) }

// journal is the write path of a gateway: a Store that commits several files atomically. Safe for concurrent use.
//
// A commit is one write to the underlying Store. A single file is written directly. Several files are written together to the
// write-ahead log, and then copied out under their own names. That copying may fail or be interrupted. Load returns the new
// content meanwhile, and a later commit or checkpoint completes the copying.
type journal struct {
	meshtypes.Store
	dirty loop.Trigger // fired when checkpoint has work to do

	mu       sync.Mutex // guards all below; held during writes, so that an older version is never written last
	logged   bool       // filePending may exist
	pending  []File     // committed, but only in filePending
	deferred []File     // given to enqueue and not committed yet; Load returns them already
}

// openJournal returns the journal of a store, which may be a journal already. It completes an interrupted commit, if the
// disk has space.
func openJournal(store meshtypes.Store) (*journal, error) {
	if j, ok := store.(*journal); ok {
		return j, nil
	}
	list, err := LoadList(store, filePending)
	if err != nil {
		return nil, err
	}
	if len(list)%2 != 0 {
		return nil, fmt.Errorf("%s: truncated: %w", filePending, ErrCorrupt)
	}
	j := &journal{Store: store, dirty: loop.NewTrigger(), logged: len(list) > 0}
	for f := range slices.Chunk(list, 2) {
		j.pending = append(j.pending, File{string(f[0]), f[1]})
	}
	_ = j.applyLocked() // checkpoint retries
	return j, nil
}

// SaveAtomic stores all files, or none if it returns an error.
func SaveAtomic(store meshtypes.Store, files ...File) error {
	j, err := openJournal(store)
	if err != nil {
		return err
	}
	return j.commit(files...)
}

// Load implements Store.
func (j *journal) Load(name string) ([]byte, error) {
	j.mu.Lock()
	unwritten := latest(j.pending, j.deferred)
	j.mu.Unlock()
	for _, f := range unwritten {
		target, deletes := f.target()
		if target != name {
			continue
		}
		if deletes {
			return nil, fmt.Errorf("%s: %w", name, fs.ErrNotExist)
		}
		return slices.Clone(f.Data), nil
	}
	return j.Store.Load(name)
}

// Save implements Store.
func (j *journal) Save(name string, b []byte) error { return j.commit(File{name, slices.Clone(b)}) }

// Delete implements Store.
func (j *journal) Delete(name string) error { return j.commit(Deleted(name)) }

// commit stores files together with the deferred files. After an error, nothing has changed.
func (j *journal) commit(files ...File) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if err := j.commitLocked(files); err != nil {
		return err
	}
	_ = j.applyLocked() // checkpoint retries
	return nil
}

// commitLocked makes the one write that commits files and the deferred files. It does not copy them out of the log.
func (j *journal) commitLocked(files []File) (err error) {
	_ = j.applyLocked() // the files that stay pending go into the next log
	if len(files)+len(j.deferred) == 0 {
		return nil
	}
	all := latest(j.pending, j.deferred, files)
	if len(all) == 1 && !j.logged { // an existing log must be replaced, or the next start would apply its older content
		err = j.write(all[0])
	} else {
		err = j.logLocked(all)
	}
	if err == nil {
		j.deferred = nil
	}
	return err
}

// logLocked replaces the write-ahead log with files, which are pending from then on.
func (j *journal) logLocked(files []File) error {
	var list [][]byte
	for _, f := range files {
		list = append(list, []byte(f.Name), f.Data)
	}
	j.logged = true
	if err := SaveList(j.Store, filePending, list); err != nil {
		_ = j.applyLocked() // deletes the log: the rename may have succeeded before the fsync failed
		return err
	}
	j.pending = files
	return nil
}

// applyLocked copies the committed files out of the log, and then deletes the log. After an error, it fires dirty.
func (j *journal) applyLocked() (err error) {
	for len(j.pending) > 0 && err == nil {
		if err = j.write(j.pending[0]); err == nil {
			j.pending = j.pending[1:]
		}
	}
	if j.logged && err == nil {
		err = j.Store.Delete(filePending)
	}
	j.logged = err != nil // after an error, the log is still on disk
	if j.logged {
		j.dirty.Fire()
	}
	return err
}

func (j *journal) write(f File) error {
	if name, deletes := f.target(); deletes {
		return j.Store.Delete(name)
	}
	return j.Store.Save(f.Name, f.Data)
}

// enqueue adds files to every commit, until one succeeds.
func (j *journal) enqueue(files ...File) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.deferred = latest(j.deferred, files)
}

// checkpoint commits the deferred files and empties the log. It returns nil if every file is stored under its own name.
func (j *journal) checkpoint() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if err := j.commitLocked(nil); err != nil {
		return err
	}
	return j.applyLocked()
}

// latest concatenates lists, and keeps the last File of each name.
func latest(lists ...[]File) (out []File) {
	for _, f := range slices.Concat(lists...) {
		name, _ := f.target()
		out = slices.DeleteFunc(out, func(old File) bool {
			oldName, _ := old.target()
			return oldName == name
		})
		out = append(out, f)
	}
	return out
}
