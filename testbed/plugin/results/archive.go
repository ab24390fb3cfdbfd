package results

import (
	"archive/tar"
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/project"
)

// format is the version of the archive's layout.
const format = 1

// index is the file experiment.json. It has the number of runs and the parameters that were really used, because the
// command line can override those of the experiment file.
type index struct {
	Format     int                  `json:"format"`
	Runs       int                  `json:"runs"`
	Parameters []manifest.Parameter `json:"parameters"`
}

func archiveFile(e *manifest.Experiment) string { return e.Name + ".tar.gz" }

// WriteArchive packs the experiment, its runs and the reports into NAME.tar.gz, and returns that file's path.
// prepare gets the names of those files, and returns the edit that each file passes. approve is called after the last file.
// If it refuses, no archive remains, because the earlier archive may have the same secrets. Any other error keeps that archive.
func (d *Directory) WriteArchive(e *manifest.Experiment, reports []string, prepare func(names []string) (project.Edit, error),
	approve func() error) (string, error) {
	if err := d.writeJSON(indexFile, index{format, e.Runs, e.Parameters}); err != nil {
		return "", err
	}
	names := slices.Concat([]string{indexFile}, slices.Sorted(maps.Keys(e.Files)), reports)
	for _, r := range d.All() {
		err := fs.WalkDir(d.root.FS(), r.Dir(), func(name string, entry fs.DirEntry, err error) error {
			if err == nil && entry.Type().IsRegular() {
				names = append(names, name)
			}
			return err
		})
		if err != nil {
			return "", err
		}
	}
	var refusal error
	edit, err := prepare(names)
	if err == nil {
		err = d.replace(archiveFile(e), func(out io.Writer) error {
			compressor := gzip.NewWriter(out)
			w := tar.NewWriter(compressor)
			for _, name := range names {
				edit := edit
				if name == ReportFile {
					edit = withLinksTo(names, edit)
				}
				if err := d.pack(w, e.Name, name, edit); err != nil {
					return err
				}
			}
			refusal = approve()
			return cmp.Or(refusal, w.Close(), compressor.Close())
		})
	}
	if refusal != nil {
		err = cmp.Or(d.root.RemoveAll(archiveFile(e)), err)
	}
	if err != nil {
		return "", cmp.Or(d.root.RemoveAll(temporaryFile), err)
	}
	return filepath.Join(d.Path, archiveFile(e)), nil
}

// pack adds a file of the directory to a tar archive, below the top directory top.
func (d *Directory) pack(w *tar.Writer, top, name string, edit project.Edit) error {
	f, err := d.root.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	return edit.Write(w, top+"/", tar.Header{Name: name, Size: info.Size(), Mode: 0o644, ModTime: info.ModTime()}, f)
}

// FileOf finds a file that an experiment in an unpacked archive refers to. The paths in such an experiment file are valid
// only on its author's machine, so FileOf returns the path of the archive's copy.
// name is the path of the experiment file, and stored is the name of the copy. FileOf returns "" if name is not in an archive.
func FileOf(name, stored string) string {
	dir := filepath.Dir(name)
	if _, err := os.Stat(filepath.Join(dir, indexFile)); err != nil || filepath.Base(name) != experimentFile {
		return ""
	}
	return filepath.Join(dir, stored)
}

// Archive is a finished experiment.
type Archive struct {
	Experiment *manifest.Experiment
	Records    []Record // the runs that count; not empty, and lacks only the combinations whose runs were all rejected
}

// IsArchive reports whether a file begins with the magic number of gzip (RFC 1952).
func IsArchive(r *bufio.Reader) bool {
	magic, _ := r.Peek(2) // fewer bytes after an error, which do not match
	return string(magic) == "\x1f\x8b"
}

// BeginsArchive reports whether a file begins like one of WriteArchive, and not only like any gzip. It consumes nothing.
func BeginsArchive(r *bufio.Reader) bool {
	if !IsArchive(r) {
		return false
	}
	head, _ := r.Peek(r.Size()) // a shorter file has fewer bytes
	decompressor, err := gzip.NewReader(bytes.NewReader(head))
	if err != nil {
		return false
	}
	h, err := tar.NewReader(decompressor).Next()
	return err == nil && path.Base(h.Name) == indexFile
}

// Limits for reading an archive.
const (
	maxRecordSize = 8 << 20
	maxKept       = 256 << 20 // bytes of all files that a replay needs
)

// ReadArchive reads what a replay needs. It writes nothing to disk, and follows no path that the archive names.
// An archive may come from another person, so ReadArchive also limits all sizes, and validates the records.
// Each file passes through adapt, which can replace the author's paths.
func ReadArchive(name string, content io.Reader, adapt func([]byte) []byte) (*Archive, error) {
	files, err := readNeeded(content)
	for file, text := range files {
		files[file] = adapt(text)
	}
	if err == nil && files[indexFile] == nil {
		err = errors.New("it has no " + indexFile)
	}
	var in index
	if err == nil {
		err = json.Unmarshal(files[indexFile], &in)
	}
	if err != nil {
		return nil, fmt.Errorf("%s is not a whole archive of %s run: %w", name, kubectl.PluginName(), err)
	}
	if in.Format != format {
		return nil, fmt.Errorf("%s has format %d; want %d, or a newer kubectl-planet", name, in.Format, format)
	}
	e, err := manifest.Parse(name+":"+experimentFile, files[experimentFile], func(_, stored string) ([]byte, error) {
		if files[stored] == nil {
			return nil, errors.New("the archive has no " + stored)
		}
		return files[stored], nil
	})
	if err != nil {
		return nil, err
	}
	a := &Archive{Experiment: e}
	if err := a.load(in, files); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return a, nil
}

// readNeeded reads the files that a replay needs from a compressed archive.
// It returns their contents by their path below the archive's top directory.
func readNeeded(content io.Reader) (map[string][]byte, error) {
	decompressor, err := gzip.NewReader(content)
	if err != nil {
		return nil, err
	}
	files, kept := map[string][]byte{}, int64(0)
	for r := tar.NewReader(decompressor); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			_, err := io.Copy(io.Discard, io.LimitReader(decompressor, 1<<20)) // verifies the checksum
			return files, err
		} else if err != nil {
			return nil, err
		}
		_, name, _ := strings.Cut(path.Clean(h.Name), "/") // without the top directory
		limit, needed := sizeLimit(name)
		if !needed {
			continue
		}
		kept += h.Size + int64(len(name)) + 512 // with the tar header, so that empty files count too
		if h.Size > limit || kept > maxKept {
			return nil, fmt.Errorf("%.100q is too large", name)
		}
		if _, twice := files[name]; twice || h.Typeflag != tar.TypeReg {
			return nil, fmt.Errorf("%.100q is there twice, or is not a regular file", name)
		}
		if files[name], err = io.ReadAll(r); err != nil {
			return nil, err
		}
	}
}

// sizeLimit reports whether a replay needs a file of an archive, and returns the largest size of that file.
func sizeLimit(name string) (limit int64, needed bool) {
	switch {
	case name == indexFile, name == experimentFile:
		return manifest.MaxSize, true
	case name == planetFile:
		return planet.MaxSize, true
	case isRecord(name, runsDir), isRecord(name, rejectedDir), strings.HasPrefix(name, "manifest-"):
		return maxRecordSize, true
	}
	return 0, false
}

// isRecord reports whether a path is that of the run.json of a run in dir, which is runsDir or rejectedDir.
func isRecord(name, dir string) bool {
	ok, _ := path.Match(dir+"/*/"+recordFile, name) // the pattern is valid
	return ok
}

// load applies the index to the archive's experiment, and reads and validates the records of the runs.
// Each combination must have a run, which may be a rejected run.
func (a *Archive) load(in index, files map[string][]byte) error {
	e := a.Experiment
	e.Runs = in.Runs
	if e.Runs < 1 || e.Runs > manifest.MaxRuns {
		return fmt.Errorf("%s: %d runs; want 1 to %d", indexFile, e.Runs, manifest.MaxRuns)
	}
	if err := e.Set(in.Parameters...); err != nil {
		return fmt.Errorf("%s: %w", indexFile, err)
	}
	combinations, seen := e.Combinations(), map[int]bool{}
	for name, text := range files {
		if !isRecord(name, runsDir) && !isRecord(name, rejectedDir) {
			continue
		}
		var r Record
		if err := json.Unmarshal(text, &r); err != nil {
			return fmt.Errorf("%.100q: %w", name, err)
		}
		if r.Combination < 1 || r.Combination > len(combinations) || !maps.Equal(r.Parameters, combinations[r.Combination-1]) {
			return fmt.Errorf("%.100q has other parameters than the experiment", name)
		}
		for metric, value := range r.Metrics {
			const maxStatistic = maxMetricValue * 1e20 // a rate may far exceed the values of its samples
			overflows := slices.ContainsFunc(Statistics, func(s Statistic) bool { return math.Abs(r.Statistics[metric][s]) > maxStatistic })
			if !manifest.IsIdentifier(metric) || math.Abs(value) >= maxMetricValue || overflows {
				return fmt.Errorf("%.100q: invalid metric %.64q", name, metric)
			}
		}
		seen[r.Combination] = true
		if isRecord(name, runsDir) {
			a.Records = append(a.Records, r)
		}
	}
	if len(seen) < len(combinations) || len(a.Records) == 0 {
		return fmt.Errorf("it has runs for %d of %d combinations of parameters", len(seen), len(combinations))
	}
	sortRecords(a.Records)
	return nil
}

// Original returns the archived run that a run of the replay repeats. That is the run with the same parameters and
// repetition, or else the first run of the combination. The result is the zero Record if the combination has no run that counts.
func (a *Archive) Original(parameters manifest.Values, repetition int) (original Record) {
	for _, r := range a.Records {
		if maps.Equal(r.Parameters, parameters) && (original.Combination == 0 || r.Repetition == repetition) {
			original = r
		}
	}
	return original
}
