package plugin

import (
	"archive/tar"
	"bufio"
	"bytes"
	"crypto/sha256"
	"errors"
	"io"
	"iter"
	"path"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/testbed/project"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// A pod has the private files of the project, and may copy them to its outputs. The patterns of git cannot tell those
// from results, because authors let git ignore results too. So a copy is recognised by its path or by its content.

// fingerprints recognises files.
type fingerprints struct {
	paths   map[string]bool
	digests map[int64][]string // by the size of the content
	sizes   map[string][]int64 // by the last element of the path
}

func digestOf(content io.Reader) (string, error) {
	hash := sha256.New()
	_, err := io.Copy(hash, content)
	return string(hash.Sum(nil)), err
}

func (f *fingerprints) add(h *tar.Header, content io.Reader) error {
	if h.Typeflag != tar.TypeReg {
		return nil
	}
	if f.paths == nil {
		f.paths, f.digests, f.sizes = map[string]bool{}, map[int64][]string{}, map[string][]int64{}
	}
	digest, err := digestOf(content)
	f.paths[h.Name] = true
	f.sizes[path.Base(h.Name)] = append(f.sizes[path.Base(h.Name)], h.Size)
	f.digests[h.Size] = append(f.digests[h.Size], digest)
	return err
}

// hasPath reports whether a path is a known one below some directory. A known path alone is more likely a result
// that the author once made by hand.
func (f *fingerprints) hasPath(name string) bool {
	_, rest, found := strings.Cut(name, "/")
	return found && (f.paths[rest] || f.hasPath(rest))
}

// hasContent reports whether a file has known content, or is a known file that has grown. It leaves the file unread.
func (f *fingerprints) hasContent(h *tar.Header, content io.Reader) (bool, error) {
	for _, size := range append([]int64{h.Size}, f.sizes[path.Base(h.Name)]...) {
		if found, err := f.hasBeginning(size, content); found || err != nil {
			return found, err
		}
	}
	return false, nil
}

func (f *fingerprints) hasBeginning(size int64, content io.Reader) (bool, error) {
	if size == 0 || f.digests[size] == nil {
		return false, nil
	}
	file, ok := content.(io.ReaderAt)
	if !ok {
		return false, errors.New("an output cannot be read twice")
	}
	digest, err := digestOf(io.NewSectionReader(file, 0, size))
	return slices.Contains(f.digests[size], digest), err
}

// quotes finds the texts of omitted files within other bytes, as in a log or a tar archive. The search covers all outputs,
// so it looks only at every eighth position. Each text is therefore listed under the keys at its first eight positions.
type quotes map[[quoteKey]byte][]quote

type quote struct {
	file   string
	text   []byte
	offset int // of the key in text
}

const (
	quoteKey      = 8
	shortestQuote = 2 * quoteKey
	longestQuote  = 2048 // fits into the overlap of searchingReader
)

func (q quotes) add(file string, text []byte) {
	if text = bytes.TrimSpace(text); len(text) < shortestQuote {
		return
	}
	for offset := range quoteKey {
		key := [quoteKey]byte(text[offset:])
		q[key] = append(q[key], quote{file, text, offset})
	}
}

// in yields the files that content quotes.
func (q quotes) in(content []byte) iter.Seq[string] {
	return func(yield func(string) bool) {
		for at := 0; len(q) > 0 && at+quoteKey <= len(content); at += quoteKey {
			for _, c := range q[[quoteKey]byte(content[at:])] {
				if at >= c.offset && bytes.HasPrefix(content[at-c.offset:], c.text) && !yield(c.file) {
					return
				}
			}
		}
	}
}

// noteOmitted remembers a file of the snapshot that is left out, with the beginning of its text and the secrets that it assigns.
func (p *publisher) noteOmitted(h *tar.Header, content io.Reader) error {
	r := bufio.NewReaderSize(content, longestQuote)
	beginning, _ := r.Peek(longestQuote) // the digest reads the file again, and gets any error
	if isText(beginning) && !project.IsLibrary(h.Name) {
		beginning = bytes.Clone(beginning)
		p.quotes.add(h.Name, beginning)
		for line := range bytes.Lines(beginning) {
			if trimmed := bytes.TrimSpace(line); len(trimmed) >= shortestQuote {
				p.lines[string(trimmed)] = h.Name
			}
			if at := bytes.IndexAny(line, "=:"); at > 0 {
				name := bytes.Trim(bytes.TrimPrefix(line[:at], []byte("export ")), " \t\"'")
				if value := bytes.Trim(line[at+1:], " \t\r\n\"',"); project.IsSecretVariable(string(name), string(value)) {
					p.quotes.add(h.Name, value)
				}
			}
		}
	}
	return p.omitted.add(h, r)
}

// isProgramsOutput reports whether a file of a pod is an output in a format of the program's own.
func isProgramsOutput(name string) bool {
	_, output, found := strings.Cut(name, "/outputs/")
	return found && output != sidecar.MetricsFile && output != sidecar.SamplesFile
}

// editOutput leaves out a private output, and examines any other.
func (p *publisher) editOutput(h *tar.Header, content io.Reader) (io.Reader, error) {
	_, output, _ := strings.Cut(h.Name, "/outputs/")
	name := "outputs/" + output // for the summary and for --publish
	written, isWritten := writtenPath(h.Name)
	if isWritten {
		name = written
	}
	if isWritten && (p.excludes(name) || p.unwanted[h.Name]) || !isWritten && p.excludesByName(name, nil) {
		return nil, nil
	}
	isCopy, err := p.omitted.hasContent(h, content)
	if err != nil {
		return nil, err
	}
	if (isCopy || p.omitted.hasPath(output)) && !p.isApproved(name) {
		p.leftOut[name] = "a copy of an omitted file"
		return nil, nil
	}
	if !p.written[name] {
		p.written[name], p.Packed = true, append(p.Packed, name)
	}
	examined, err := p.examineWithLogin(h, content)
	if isWritten {
		examined = p.examineLines(h.Name, examined)
	}
	return examined, err
}

// examineLines searches a file of the working directory for single lines of the omitted files. A program often fills in
// a private template there, and the author has not asked for that file, as by writing it to the outputs.
func (p *publisher) examineLines(name string, content io.Reader) io.Reader {
	return &searchingReader{content: content, search: func(part []byte, _ bool) {
		for line := range bytes.Lines(part) {
			if file, found := p.lines[string(bytes.TrimSpace(line))]; found {
				p.suspectText(file, name)
			}
		}
	}}
}
