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

// maxSource is the size up to which a text is searched for the names of other files.
const maxSource = 1 << 20

// scriptTypes are the extensions of the scripts that often analyse results, and that others load by their name without it.
var scriptTypes = strings.Fields(`.py .r .sh .gp .gnuplot .plt .jl .m`)

func hasType(name string, types []string) bool {
	return slices.Contains(types, strings.ToLower(path.Ext(name)))
}

// isDocument reports whether a path below dir has one of documentTypes, or is generated from the LaTeX file beside it.
func isDocument(dir, name string) bool {
	stem, extension, _ := strings.Cut(path.Base(name), ".")
	if slices.Contains(strings.Fields("synctex.gz run.xml out bcf lof lot nav snm dvi xdv"), extension) {
		_, err := os.Stat(filepath.Join(dir, path.Dir(name), stem+".tex"))
		return err == nil
	}
	return hasType(name, documentTypes)
}

// refersTo reports whether a text has the name of a file, that of its directory, or a pattern for its extension.
func refersTo(text []byte, name string) bool {
	dir, extension := path.Base(path.Dir(name)), path.Ext(name)
	inPattern := extension != "" && bytes.Contains(text, []byte("*"+extension))
	inDirectory := dir != "." && renaming{from: []string{dir}}.finds(text)
	return bytes.Contains(text, []byte(path.Base(name))) || inPattern || inDirectory
}

// mayLoad reports whether a text has the first word of a script's name. A program may compose the rest, as for algo_a.py.
func mayLoad(text []byte, script string) bool {
	words := strings.FieldsFunc(path.Base(script), func(r rune) bool { return strings.ContainsRune("._-0123456789", r) })
	return hasType(script, scriptTypes) && bytes.Contains(text, []byte(words[0])) // the extension is a word
}

// unread returns those changed paths that no pod reads, as far as that can be told without running the pods. These are
// documents, scripts and new files, unless the experiment or another file of the project refers to them.
// words are those of the experiment's commands.
func (s *snapshot) unread(changed, words []string) ([]string, error) {
	if s.source == nil {
		return nil, nil
	}
	unread := slices.DeleteFunc(slices.Clone(changed), func(name string) bool {
		isOwnScript := hasType(name, scriptTypes) && !project.IsLibrary(name)
		return s.has(name) && !isOwnScript && !isDocument(s.source.Dir, name)
	})
	if len(unread) == 0 {
		return nil, nil
	}
	drop := func(isRead func(name string) bool) {
		unread = slices.DeleteFunc(unread, func(name string) bool {
			info, err := os.Lstat(filepath.Join(s.source.Dir, name))
			return (err != nil || !info.IsDir()) && isRead(name) // the files of a directory decide
		})
	}
	for _, text := range s.experiment.Files {
		drop(func(name string) bool { return refersTo(text, name) })
	}
	drop(func(name string) bool { return s.has(name) && mayLoad([]byte(strings.Join(words, " ")), name) })
	err := pipe(s.copyStored, func(r io.Reader) error {
		return project.Walk(r, s.experiment.Project.MaxSize, func(h *tar.Header, content io.Reader) error {
			if isDocument(s.source.Dir, h.Name) || project.IsLibrary(h.Name) || h.Size > maxEdited {
				return nil
			}
			text, err := io.ReadAll(content)
			isSource := isText(text) && h.Size <= maxSource
			drop(func(name string) bool {
				if !isSource { // a compiled program has all short words
					return hasType(name, scriptTypes) && bytes.Contains(text, []byte(path.Base(name)))
				}
				return name != h.Name && (refersTo(text, name) || s.has(name) && mayLoad(text, name))
			})
			return err
		})
	})
	return unread, err
}
