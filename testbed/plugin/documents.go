package plugin

import (
	"archive/tar"
	"bytes"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/testbed/project"
)

// documentTypes are the extensions of a paper, its figures, the files that LaTeX generates, notes and logs.
var documentTypes = strings.Fields(`.tex .bib .bbl .blg .aux .toc .fls .fdb_latexmk .sty .cls .bst .typ .md .rst .adoc .org .txt .log
	.pdf .eps .svg .png .jpg .docx .odt .pptx .ipynb .gitignore`)

func isDocument(name string) bool {
	return slices.Contains(documentTypes, strings.ToLower(path.Ext(name)))
}

// unread returns those changed paths that no pod reads, as far as that can be told without running the pods. These are
// documents and new files, unless the experiment or another text of the project has their name or that of their directory.
func (s *snapshot) unread(changed []string) ([]string, error) {
	unread := slices.DeleteFunc(slices.Clone(changed), func(name string) bool { return s.has(name) && !isDocument(name) })
	if s.source == nil || len(unread) == 0 {
		return nil, nil
	}
	dropNamed := func(text []byte) {
		unread = slices.DeleteFunc(unread, func(name string) bool {
			info, err := os.Lstat(filepath.Join(s.source.Dir, name))
			if err == nil && info.IsDir() { // its files decide
				return false
			}
			dir, extension := path.Base(path.Dir(name)), path.Ext(name)
			inPattern := extension != "" && bytes.Contains(text, []byte("*"+extension))
			inDirectory := dir != "." && renaming{from: []string{dir}}.finds(text)
			return bytes.Contains(text, []byte(path.Base(name))) || inPattern || inDirectory
		})
	}
	for _, text := range s.experiment.Files {
		dropNamed(text)
	}
	err := pipe(s.copyStored, func(r io.Reader) error {
		return project.Walk(r, s.experiment.Project.MaxSize, func(h *tar.Header, content io.Reader) error {
			if isDocument(h.Name) || project.IsLibrary(h.Name) || h.Size > 1<<20 {
				return nil
			}
			text, err := io.ReadAll(content)
			if isText(text) {
				dropNamed(text)
			}
			return err
		})
	})
	return unread, err
}
