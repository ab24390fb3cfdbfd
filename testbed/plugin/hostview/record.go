package hostview

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
)

// Record describes what the pods of a project get from outside its snapshot. Each run and each replay is compared with a Record.
type Record struct {
	Env []string `json:"env,omitempty"`
	// Programs has the programs that the commands and their scripts name, with their interpreters and shared libraries.
	Programs Digests `json:"programs,omitempty"`
	// Files has the other files and directories that the project refers to. It is nil in a Record that has only Programs.
	Files Digests `json:"files,omitzero"`
	// Searched has the user's own directories in PATH, and their libraries. Whether a pod reads them is unknown.
	Searched Digests `json:"searched,omitempty"`
}

// Paths returns a Record with the paths that the Builder has recorded. The digests are empty; View.Observe computes them.
func (b *Builder) Paths(env []string) Record {
	r := Record{Env: env, Programs: Digests{}, Files: Digests{}, Searched: Digests{}}
	for _, name := range b.Programs() {
		r.Programs[name] = ""
	}
	for name := range b.files {
		r.Files[name] = ""
	}
	for name := range b.searched {
		if !b.files[name] { // a path is listed once, and Files is the stricter list
			r.Searched[name] = ""
		}
	}
	return r
}

// Observe returns the current digests of those paths of a Record that a pod can read.
// Below a directory, Observe leaves out the directories for which skip is true.
func (v View) Observe(r Record, skip func(dir string) bool) Record {
	trees := func(paths Digests) Digests {
		digests := Digests{}
		for _, name := range v.readable(paths) {
			digests[name] = hashTree(name, skip)
		}
		return digests
	}
	return Record{Env: r.Env, Programs: v.Hash(v.readable(r.Programs)), Files: trees(r.Files), Searched: trees(r.Searched)}
}

// readable returns those paths that a pod can read.
func (v View) readable(paths Digests) []string {
	return slices.DeleteFunc(paths.Files(), func(name string) bool { return !v.Reaches(name) })
}

// Reaches reports whether the View has a file, and each symbolic link that leads to the file.
func (v View) Reaches(name string) bool {
	resolved, links, err := follow(name)
	for link := range links {
		inView := v.Has(link) || v.Links[link] != ""
		if !inView {
			return false
		}
	}
	return err == nil && v.Has(resolved)
}

// Differences names each program and each file that is missing or differs in another Record.
func (r Record) Differences(now Record) []string {
	return append(r.Files.Differences(now.Files), r.Programs.Differences(now.Programs)...)
}

// Additions names each program and each file that the Record now has, and r lacks.
func (r Record) Additions(now Record) (all []string) {
	if r.Files == nil { // r has recorded only Programs, so it cannot tell what is new
		return nil
	}
	for _, name := range append(now.Files.Files(), now.Programs.Files()...) {
		if r.Files[name] == "" && r.Programs[name] == "" {
			all = append(all, name+" is new")
		}
	}
	return all
}

// Private lists the programs and the files that are outside the directories of the system. Another user lacks them.
func (r Record) Private() []string {
	return slices.DeleteFunc(append(r.Files.Files(), r.Programs.Files()...), inSystem)
}

// maxHashed is the size up to which the digest of a tree covers its content. Each run computes the digest again,
// so the digest of a larger tree covers the names, sizes and times of its files.
const maxHashed = 8 << 20

// hashTree returns the digest of a file, or of all files below a directory. It leaves out the directories .git and
// __pycache__, and each directory for which skip is true. The prefix of the digest names the method; see maxHashed.
func hashTree(root string, skip func(dir string) bool) string {
	root, _ = filepath.EvalSymlinks(root) // WalkDir finds nothing if the path has just been deleted
	leftOut := func(dir string) bool {
		isGenerated := filepath.Base(dir) == ".git" || filepath.Base(dir) == "__pycache__"
		return isGenerated || skip(dir)
	}
	files := map[string]fs.FileInfo{}
	var size int64
	_ = filepath.WalkDir(root, func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return nil // a pod cannot read the directory either
		case entry.IsDir() && name != root && leftOut(name):
			return fs.SkipDir
		case entry.IsDir():
			return nil
		}
		if info, err := entry.Info(); err == nil {
			files[name] = info
			size += info.Size()
		}
		return nil
	})
	method := "sha256"
	if size > maxHashed {
		method = "stat"
	}
	sum := sha256.New()
	for _, name := range slices.Sorted(maps.Keys(files)) {
		var state string
		switch info := files[name]; {
		case !info.Mode().IsRegular():
			state, _ = os.Readlink(name) // a special file, such as a socket, has no target
		case size > maxHashed:
			state = fmt.Sprint(info.Size(), info.ModTime().UnixNano())
		default:
			state = hashFile(name)
		}
		fmt.Fprintf(sum, "%q %q\n", name[len(root):], state)
	}
	return fmt.Sprintf("%s:%x", method, sum.Sum(nil))
}
