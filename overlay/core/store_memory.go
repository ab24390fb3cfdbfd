package core

import (
	"fmt"
	"io/fs"
	"maps"
	"sync"
	"unique"
)

// MemStore keeps state in memory: for programs whose gateway does not outlive
// them, and for simulations. The zero value is ready.
type MemStore struct {
	mu sync.Mutex // guards all below
	// files has the contents by name. Equal contents share memory, because the gateways of a simulation store the same records.
	files  map[string]unique.Handle[string]
	locked bool
}

// Load implements Store.
func (s *MemStore) Load(name string) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b, ok := s.files[name]
	if !ok {
		return nil, fmt.Errorf("%s: %w", name, fs.ErrNotExist)
	}
	return []byte(b.Value()), nil
}

// Save implements Store.
func (s *MemStore) Save(name string, b []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.files == nil {
		s.files = make(map[string]unique.Handle[string])
	}
	s.files[name] = unique.Make(string(b))
	return nil
}

// Delete implements Store.
func (s *MemStore) Delete(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.files, name)
	return nil
}

// Lock implements Store.
func (s *MemStore) Lock() (func() error, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.locked {
		return nil, ErrStateInUse
	}
	s.locked = true
	return func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.locked = false
		return nil
	}, nil
}

// NewMemStore returns a store with a copy of files, by name; nil means an empty
// one.
func NewMemStore(files map[string][]byte) *MemStore {
	s := &MemStore{files: make(map[string]unique.Handle[string], len(files))}
	for name, b := range files {
		s.files[name] = unique.Make(string(b))
	}
	return s
}

// Files returns a copy of what is stored, by name.
func (s *MemStore) Files() map[string][]byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make(map[string][]byte, len(s.files))
	for name, b := range s.files {
		out[name] = []byte(b.Value())
	}
	return out
}

// Clone returns a copy: a backup that a test restores later. The copy is not
// locked.
func (s *MemStore) Clone() *MemStore {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &MemStore{files: maps.Clone(s.files)}
}
