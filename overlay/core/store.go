package core

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"github.com/planetmesh/planetmesh/internal/system/atomicfile"
)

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
	if errors.Is(err, syscall.EIO) { // a file that the disk cannot read counts as damaged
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
