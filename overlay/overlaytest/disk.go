package overlaytest

import (
	"fmt"
	"io/fs"
	"maps"
	"sync"
	"unique"

	"github.com/planetmesh/planetmesh/overlay"
)

// files are contents by name. Equal ones share their memory: all gateways store the same records.
type files map[string]unique.Handle[string]

// disk is what of a gateway survives its process.
type disk struct{ store *store }

// store is a disk as processes see it until one crashes.
type store struct {
	lock overlay.MemStore // has no files

	mu    sync.Mutex // guards files
	files files
}

// open returns the disk for a process.
func (d *disk) open() overlay.Store {
	if d.store == nil {
		d.replace(nil)
	}
	return d.store
}

// crash leaves the disk as it is, whatever the process still does.
func (d *disk) crash() { d.replace(d.copy()) }

func (d *disk) copy() files {
	d.store.mu.Lock()
	defer d.store.mu.Unlock()
	return maps.Clone(d.store.files)
}

func (d *disk) replace(with files) {
	d.store = &store{files: make(files)}
	maps.Copy(d.store.files, with)
}

// Load implements overlay.Store.
func (s *store) Load(name string) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	content, ok := s.files[name]
	if !ok {
		return nil, fmt.Errorf("%s: %w", name, fs.ErrNotExist)
	}
	return []byte(content.Value()), nil
}

// Save implements overlay.Store.
func (s *store) Save(name string, b []byte) error {
	content := unique.Make(string(b))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.files[name] = content
	return nil
}

// Delete implements overlay.Store.
func (s *store) Delete(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.files, name)
	return nil
}

// Lock implements overlay.Store.
func (s *store) Lock() (func() error, error) { return s.lock.Lock() }
