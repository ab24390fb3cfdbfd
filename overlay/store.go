package overlay

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"unique"

	"github.com/planetmesh/planetmesh/internal/system/atomicfile"
)

// Store keeps a gateway's state: keys, certificate, records, ledger. Names
// are short file names. Implementations are safe for concurrent use.
type Store interface {
	// Load returns what Save stored under name, or an error that is
	// fs.ErrNotExist, ErrStateCorrupt or ErrStateExposed.
	Load(name string) ([]byte, error)
	// Save stores b under name, atomically, and returns when it
	// survives a crash.
	Save(name string, b []byte) error
	// Delete removes name; a name that is not there is no error.
	Delete(name string) error
	// Lock makes the caller the only user until unlock, or returns
	// ErrStateInUse at once.
	Lock() (unlock func() error, err error)
}

// isSecretFile reports whether a state file must be readable by its owner only.
func isSecretFile(name string) bool { return strings.HasSuffix(name, ".key") }

// DirStore keeps state in a directory of mode 0700, with one file of mode 0600 for each name. Every file begins with a
// line that holds the SHA-256 of the rest.
//
// Load refuses a key that other users can read. On a Kubernetes volume it
// accepts the group access that fsGroup adds, and removes it. On Windows, files
// have an ACL for their user, the system and the administrators in place of a
// mode.
type DirStore struct {
	dir string

	// replacing keeps Save and Delete apart from Load, because Windows cannot replace or remove a file that is open.
	replacing sync.RWMutex
}

// OpenDir returns the store in dir. The directory is made by the first Save.
func OpenDir(dir string) *DirStore { return &DirStore{dir: dir} }

// Dir returns the directory.
func (s *DirStore) Dir() string { return s.dir }

// Load implements Store. Errors name the file.
func (s *DirStore) Load(name string) ([]byte, error) {
	s.replacing.RLock()
	defer s.replacing.RUnlock()
	path := filepath.Join(s.dir, name)
	f, err := os.Open(path)
	if errors.Is(err, syscall.EIO) {
		return nil, fmt.Errorf("%w: %w", err, ErrStateCorrupt)
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if isSecretFile(name) {
		if err := checkPrivate(f, info); err != nil {
			return nil, err
		}
	}
	if info.Size() > maxStateFile {
		return nil, fmt.Errorf("%s is larger than %d bytes: %w", path, maxStateFile, ErrStateCorrupt)
	}
	content := make([]byte, info.Size())
	n, err := f.ReadAt(content, 0)
	if err != nil && n < len(content) {
		return nil, fmt.Errorf("read %s: %w: %w", path, err, ErrStateCorrupt)
	}
	b, err := verifyChecksum(name, content)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return b, nil
}

// maxStateFile is the size of the largest file that Load reads: 4,096 records of 8 KiB, doubled.
const maxStateFile = 64 << 20

// Save implements Store. It writes and syncs a temporary file, renames that file, and syncs the directory.
func (s *DirStore) Save(name string, b []byte) error {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return fmt.Errorf("make state directory: %w", err)
	}
	path := filepath.Join(s.dir, name)
	f, err := createPrivate(filepath.Join(s.dir, "."+name+"."+rand.Text()))
	if err == nil {
		err = atomicfile.Stage(f, atomicfile.Bytes(addChecksum(name, b)))
	}
	if err == nil {
		s.replacing.Lock()
		defer s.replacing.Unlock()
		err = atomicfile.Commit(f.Name(), path)
	}
	if err != nil {
		return fmt.Errorf("store %s: %w", path, err)
	}
	return nil
}

// temporaryLetters are the characters in the random suffix of a temporary file: those of rand.Text, and the digits that
// earlier releases used.
const temporaryLetters = "ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"

// Delete implements Store. It also deletes the temporary files of name that a
// killed Save has left, which may hold a key.
func (s *DirStore) Delete(name string) error {
	s.replacing.Lock()
	defer s.replacing.Unlock()
	entries, err := os.ReadDir(s.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		suffix, hasPrefix := strings.CutPrefix(e.Name(), "."+name+".")
		isTemporary := hasPrefix && strings.Trim(suffix, temporaryLetters) == ""
		if e.Name() == name || isTemporary {
			err = errors.Join(err, os.Remove(filepath.Join(s.dir, e.Name())))
		}
	}
	return errors.Join(err, atomicfile.SyncDir(s.dir))
}

// Lock implements Store with a lock of the operating system on a file of the
// directory: a killed process leaves no lock behind. It also works on a
// read-only file system.
func (s *DirStore) Lock() (func() error, error) {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return nil, fmt.Errorf("make state directory: %w", err)
	}
	path := filepath.Join(s.dir, "lock")
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if errors.Is(err, syscall.EROFS) { // flock(2) needs no write access
		f, err = os.Open(path)
		if errors.Is(err, fs.ErrNotExist) { // the lock file cannot be created, so the directory is locked instead
			f, err = os.Open(s.dir)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("lock state: %w", err)
	}
	unlock, err := lockFile(f)
	if err != nil {
		_ = f.Close()
		if errors.Is(err, ErrStateInUse) {
			return nil, fmt.Errorf("%s: %w", s.dir, err)
		}
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	return unlock, nil
}

// addChecksum prepends the header line that verifyChecksum checks.
func addChecksum(name string, b []byte) []byte {
	sum := sha256.Sum256(b)
	return append([]byte(fmt.Sprintf("planetmesh/1 %s sha256:%x\n", name, sum)), b...)
}

// verifyChecksum checks the name and the checksum in the header line of a file, and returns the content after that line.
func verifyChecksum(name string, content []byte) ([]byte, error) {
	line, b, ok := bytes.Cut(content, []byte("\n"))
	if !ok {
		return nil, fmt.Errorf("no header line: %w", ErrStateCorrupt)
	}
	want := "planetmesh/1 " + name + " sha256:"
	got, ok := strings.CutPrefix(string(line), want)
	if !ok {
		return nil, fmt.Errorf("header is not %q: %w", want, ErrStateCorrupt)
	}
	sum := sha256.Sum256(b)
	if got != hex.EncodeToString(sum[:]) {
		return nil, fmt.Errorf("checksum differs: %w", ErrStateCorrupt)
	}
	return b, nil
}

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
