package hostview

import (
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
)

// Digests has the digests of files or directories outside the project, by their paths.
type Digests map[string]string

// Hash returns the digests of the regular files that are in the View. It leaves out all other paths.
func (v View) Hash(files []string) Digests {
	digests := Digests{}
	for _, file := range files {
		// The path may come from an archive, so the target of its links must be in the View.
		resolved, err := filepath.EvalSymlinks(file)
		info, statErr := os.Stat(resolved)
		isRegular := err == nil && statErr == nil && info.Mode().IsRegular()
		if !isRegular || !v.Has(resolved) {
			continue
		}
		if digest := hashFile(resolved); digest != "" {
			digests[file] = digest
		}
	}
	return digests
}

// hashFile returns the SHA-256 digest of a file, or "" if the file cannot be read.
func hashFile(name string) string {
	f, err := os.Open(name)
	if err != nil {
		return ""
	}
	defer f.Close()
	sum := sha256.New()
	if _, err := io.Copy(sum, f); err != nil {
		return ""
	}
	return fmt.Sprintf("sha256:%x", sum.Sum(nil))
}

// Files returns the paths, sorted.
func (d Digests) Files() []string { return slices.Sorted(maps.Keys(d)) }

// Differences returns a message for each file of d that is missing in now, or has another digest there.
func (d Digests) Differences(now Digests) (all []string) {
	for _, file := range d.Files() {
		if now[file] == "" {
			all = append(all, file+" is missing")
		} else if now[file] != d[file] {
			all = append(all, file+" differs")
		}
	}
	return all
}
