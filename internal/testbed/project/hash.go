package project

import (
	"archive/tar"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"slices"
)

// Hashes has a text for each entry of a snapshot. The text changes with the content of the entry, and not with its time.
type Hashes map[string]string

// Hash reads a snapshot of at most maxSize bytes.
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
