package project

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
)

// Hashes maps the path of each entry of a snapshot to a fingerprint. The fingerprint covers the entry's type, link target,
// executable bit and content, but not its modification time.
type Hashes map[string]string

// Hash returns the fingerprints of the entries of a snapshot of at most maxSize bytes.
func Hash(snapshot io.Reader, maxSize int64) (Hashes, error) {
	hashes := Hashes{}
	_, err := read(snapshot, maxSize, func(h *tar.Header, f File, content io.Reader) error {
		sum := sha256.New()
		_, err := io.Copy(sum, content)
		hashes[h.Name] = fmt.Sprintf("%c %q %t %x", h.Typeflag, f.Link, f.Executable, sum.Sum(nil))
		return err
	})
	return hashes, err
}

// Edited lists the regular files of a snapshot that also exist in dir, but with different content.
func Edited(snapshot io.Reader, maxSize int64, dir string) (names []string, _ error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	_, err = read(snapshot, maxSize, func(h *tar.Header, _ File, content io.Reader) error {
		info, _ := root.Lstat(h.Name) // the directory need not have the file
		if info == nil || !info.Mode().IsRegular() || h.Typeflag != tar.TypeReg {
			return nil
		}
		f, err := root.Open(h.Name)
		if err != nil {
			return err
		}
		defer f.Close()
		stored, current := sha256.New(), sha256.New()
		_, storedErr := io.Copy(stored, content)
		_, currentErr := io.Copy(current, f)
		if !bytes.Equal(stored.Sum(nil), current.Sum(nil)) {
			names = append(names, h.Name)
		}
		return errors.Join(storedErr, currentErr)
	})
	return names, err
}

// Digest identifies the content of the snapshot.
func (x Hashes) Digest() string {
	sum := sha256.New()
	for _, name := range slices.Sorted(maps.Keys(x)) {
		fmt.Fprintf(sum, "%q %s\n", name, x[name])
	}
	return fmt.Sprintf("sha256:%x", sum.Sum(nil))
}

// Changed lists the entries that differ in another snapshot, or that only one of the snapshots has.
func (x Hashes) Changed(other Hashes) (names []string) {
	for name, hash := range x {
		if other[name] != hash {
			names = append(names, name)
		}
	}
	for name := range other {
		if x[name] == "" {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}
