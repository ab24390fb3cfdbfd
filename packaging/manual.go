package main

import (
	"io/fs"
	"os"
	"path"
	"slices"
)

// manual returns the pages of docs/ and their images, below a directory of a package. The hints of meshd name these
// pages, as in "see docs/nat.md".
func (r *release) manual(dir string) ([]file, error) {
	var files []file
	source := os.DirFS(r.source)
	err := fs.WalkDir(source, "docs", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || !slices.Contains([]string{".md", ".svg", ".png", ".json"}, path.Ext(name)) {
			return err
		}
		data, err := fs.ReadFile(source, name)
		files = append(files, file{dir + name, 0o644, data})
		return err
	})
	return files, err
}
