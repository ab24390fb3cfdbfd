package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/atomicfile"
	"github.com/planetmesh/planetmesh/lab/plot"
)

// reference are the seconds that the hand-built cluster needed, by milliseconds and containers.
var reference = map[int64]map[int]float64{
	100: {4: 24.9, 20: 38.2, 100: 125.4},
	300: {4: 24.6, 20: 37.4, 100: 133},
	500: {4: 25.5, 20: 38.0, 100: 141},
}

const header = "delay_ms,containers,run,seconds"

// results are those of one manifest, in a directory.
type results struct {
	dir, manifest string
	seconds       map[trial]float64
}

func openResults(dir, manifest, image string) (*results, error) {
	text, err := os.ReadFile(manifest)
	if err != nil {
		return nil, err
	}
	text = []byte(strings.ReplaceAll(string(text), "$IMAGE", image))
	r := &results{dir, string(text), make(map[trial]float64)}
	csv, err := os.ReadFile(r.file("runs.csv"))
	if errors.Is(err, fs.ErrNotExist) {
		return r, errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(r.file("manifest.yaml"), text, 0o644))
	}
	if before, _ := os.ReadFile(r.file("manifest.yaml")); string(before) != r.manifest {
		return nil, fmt.Errorf("%s has runs of another manifest or image: name another directory with -out", dir)
	}
	for i, line := range strings.Split(strings.TrimSpace(string(csv)), "\n")[1:] {
		var t trial
		var seconds float64
		if _, err := fmt.Sscanf(line, "%d,%d,%d,%f", &t.delay, &t.count, &t.run, &seconds); err != nil {
			return nil, fmt.Errorf("%s:%d: %w: want %s", r.file("runs.csv"), i+2, err, header)
		}
		t.delay *= time.Millisecond
		r.seconds[t] = seconds
	}
	return r, err
}

func (r *results) file(name string) string { return filepath.Join(r.dir, name) }

func inOrder[T any](m map[trial]T) []trial {
	return slices.SortedFunc(maps.Keys(m), func(a, b trial) int { return cmp.Or(cmp.Compare(a.delay, b.delay), a.count-b.count, a.run-b.run) })
}

// add replaces the file in one step: a crash leaves no partial line.
func (r *results) add(t trial, seconds float64) error {
	r.seconds[t] = seconds
	csv := []byte(header + "\n")
	for _, t := range inOrder(r.seconds) {
		csv = fmt.Appendf(csv, "%d,%d,%d,%.2f\n", t.delay.Milliseconds(), t.count, t.run, r.seconds[t])
	}
	return atomicfile.WriteSole(r.file("runs.csv"), csv, 0o644)
}

func (r *results) report() error {
	cells, sums := make(map[trial][]float64), make(map[trial]float64)
	for t, seconds := range r.seconds {
		t.run = 0
		cells[t], sums[t] = append(cells[t], seconds), sums[t]+seconds
	}
	table := []byte("| delay | containers | runs | mean s | least to most | reference s |\n|---:|---:|---:|---:|---:|---:|\n")
	p := plot.Plot{Title: "Until all containers run", X: "containers", Y: "seconds"}
	for _, t := range inOrder(cells) {
		if n := len(p.Lines); n == 0 || p.Lines[n-2].Name != t.delay.String() {
			p.Lines = append(p.Lines, plot.Line{Name: t.delay.String(), Colour: n / 2}, plot.Line{Name: t.delay.String() + ", reference", Colour: n / 2, Dashed: true})
		}
		ours, theirs := &p.Lines[len(p.Lines)-2], &p.Lines[len(p.Lines)-1]
		all, known := cells[t], "–"
		mean := sums[t] / float64(len(all))
		ours.Points = append(ours.Points, [2]float64{float64(t.count), mean})
		if seconds, ok := reference[t.delay.Milliseconds()][t.count]; ok {
			known, theirs.Points = fmt.Sprint(seconds), append(theirs.Points, [2]float64{float64(t.count), seconds})
		}
		table = fmt.Appendf(table, "| %v | %d | %d | %.1f | %.1f to %.1f | %s |\n", t.delay, t.count, len(all), mean, slices.Min(all), slices.Max(all), known)
	}
	p.Lines = slices.DeleteFunc(p.Lines, func(l plot.Line) bool { return len(l.Points) == 0 })
	fmt.Printf("\n%s\nthe plot: %s\n", table, r.file("plot.svg"))
	return errors.Join(os.WriteFile(r.file("table.md"), table, 0o644), p.Save(r.file("plot.svg")))
}
