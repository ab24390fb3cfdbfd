// Package dataset converts published latency measurements into planets, and planets into the graphs of the Shadow
// simulator. It has the command "import" of meshd planet and kubectl planet, whose flags its errors name.
//
// [Dataset.Read] streams a file through the reader of its format (table.go with list.go and matrix.go, atlas.go,
// gml.go) and keeps only the samples. [Dataset.Planet] reduces them to one delay for each direction, selects sites
// and fills the gaps.
package dataset

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"time"

	"golang.org/x/text/unicode/norm"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/planet"
)

// Limits of a Dataset. A sample takes 16 bytes.
const (
	maxLocations = math.MaxUint16
	maxSamples   = 32_000_000
)

// Options says what the files do not, and which planet to make of them. The zero value is valid.
type Options struct {
	Unit    time.Duration // of values without one; 0: the file must name it
	OneWay  bool          // the values of tables are one-way delays, not round-trip times
	Column  string        // header of the values of a list; empty: the median or mean
	Decimal byte          // '.' or ',' is the decimal mark in values such as 1,234; 0: the file must show it
	Every   time.Duration // each file is in effect for this long; 0: all files are samples of one state

	Sites     []string // these are in the planet; with Pick 0, only these
	Pick      int      // number of sites; 0: all
	Seed      uint64   // of Pick
	Symmetric bool     // both directions of a pair get their mean
	Gaps      Gaps     // empty means GapsPath
}

// Gaps is what becomes of a pair of sites that was measured in neither direction.
type Gaps string

// The values of Gaps.
const (
	GapsPath   Gaps = "path"   // the shortest path over measured pairs
	GapsDown   Gaps = "down"   // 100 % loss
	GapsRefuse Gaps = "refuse" // an error
)

// Dataset is the samples of the files that were read. After an error it is of no further use.
type Dataset struct {
	o         Options
	locations []location
	byKey     map[string]uint16
	moments   []graph // one, or with Options.Every one for each file
	samples   int
	files     []string
	notes     []string
}

// location is an end of measurements. Those that are selected become sites.
type location struct {
	key   string // what the files call it, normalised
	name  string // for people; not yet a valid site name
	place *planet.Place

	upload, download int64 // of its hosts, in bits per second
}

// New returns an empty Dataset.
func New(o Options) *Dataset { return &Dataset{o: o, byKey: make(map[string]uint16)} }

// Notes says how the input was understood, and what was left out or estimated.
func (d *Dataset) Notes() []string { return d.notes }

func (d *Dataset) notef(format string, args ...any) {
	d.notes = append(d.notes, fmt.Sprintf(format, args...))
}

// Read adds the measurements of a file in any of the formats. Errors begin with name, and the line if there is one.
func (d *Dataset) Read(name string, r io.Reader) error {
	f := &file{Dataset: d}
	if err := f.read(r); err != nil {
		return inFile(name, err)
	}
	d.files = append(d.files, name)
	for _, note := range f.report() {
		d.notef("%s: %s", name, note)
	}
	if d.o.Every > 0 || len(d.moments) == 0 {
		d.moments = append(d.moments, f.graph)
		return nil
	}
	for from, row := range f.graph {
		d.moments[0].add(uint16(from), row...)
	}
	return nil
}

// locate returns the index of a location, and adds it if it is new. Case and the amount of space do not matter.
func (d *Dataset) locate(name string) (uint16, error) {
	if i, ok := d.byKey[name]; ok {
		return i, nil
	}
	key := keyOf(name)
	i, ok := d.byKey[key]
	switch {
	case key == "" || len(name) > 255:
		return 0, fmt.Errorf("location %.40q: want a name of 1 to 255 characters", name)
	case ok:
	case len(d.locations) == maxLocations:
		return 0, fmt.Errorf("more than %d locations: want a part of the data", maxLocations)
	default:
		i, name = uint16(len(d.locations)), strings.Clone(name)
		d.locations = append(d.locations, location{key: strings.Clone(key), name: name})
		d.byKey[d.locations[i].key], d.byKey[name] = i, i
	}
	return i, nil
}

func keyOf(name string) string {
	return strings.ToLower(strings.Join(strings.Fields(norm.NFC.String(name)), " "))
}

// file is the state of one call of Read.
type file struct {
	*Dataset
	graph      graph
	keepsLoops bool
	separator  byte    // of cells
	titles     scale   // what the lines around the table say about its values
	marks      []byte  // the decimal marks of values that can be read in one way only
	doubts     []doubt // the first value such as 1,234, for each mark
	sides      map[uint16]side
	formats    []string // how the file was understood
	remarks    []string
	skipped    []int // the first lines that hold no measurement
	counts     struct{ values, zeros, empty, skipped int }
}

// doubt is a value whose mark may separate decimals or thousands.
type doubt struct {
	line int
	text string
	mark byte
}

func (f *file) read(r io.Reader) error {
	in, err := openText(r)
	if err != nil {
		return err
	}
	switch head := peekText(in); {
	case isJSON.Match(head):
		err = f.readAtlas(in)
	case isGML.Match(head):
		err = f.readGML(newLines(in))
	default:
		err = f.readTables(newLines(in))
	}
	if err == nil && f.counts.values == 0 {
		err = errors.New("no measurement between two locations: want a square matrix, a list of from,to,rtt, ping results of RIPE Atlas, or GML")
	}
	if err != nil {
		return err
	}
	return f.resolveDoubts()
}

// add records one value. The delay within a location is kept only from GML: the diagonal of a table is often a host's
// ping to itself.
func (f *file) add(line int, from, to uint16, v value, s scale, loss float32) error {
	switch unit := cmp.Or(v.unit, s.unit); {
	case from == to && !f.keepsLoops:
		if !v.gap && v.number > 0 {
			f.remark("values from a location to itself are left out")
		}
	case v.gap:
		f.counts.empty++
	case v.number == 0:
		f.counts.zeros++
	case v.number < 0:
		return atLine(line, "%.40q is negative: want a time, or an empty cell for no measurement", v.text)
	case unit <= 0:
		return atLine(line, "%.40q has no unit: add --unit ms, or --unit s, us or ns", v.text)
	case f.samples == maxSamples:
		return atLine(line, "more than %d values: want a part of the data", maxSamples)
	default:
		next := sample{to: to, delay: v.number * float64(unit), loss: loss}
		if !s.oneWay {
			next.delay /= 2
		}
		if v.doubtful {
			if next.mark = v.mark; !slices.ContainsFunc(f.doubts, func(d doubt) bool { return d.mark == v.mark }) {
				f.doubts = append(f.doubts, doubt{line, v.text, v.mark})
			}
		}
		f.graph.add(from, next)
		f.samples++
		f.counts.values++
	}
	if v.mark != 0 && !v.doubtful && !slices.Contains(f.marks, v.mark) {
		f.marks = append(f.marks, v.mark)
	}
	return nil
}

// resolveDoubts decides what values such as 1,234 mean, by the other values of the file.
func (f *file) resolveDoubts() error {
	decimal := f.o.Decimal
	switch {
	case decimal != 0:
	case len(f.marks) == 1:
		decimal = f.marks[0]
	case len(f.marks) == 0 && len(f.doubts) == 1 && f.doubts[0].mark == '.' && f.separator != ';':
		decimal = '.' // spreadsheets with decimal commas write semicolons
	}
	for _, d := range f.doubts {
		if decimal == 0 {
			return atLine(d.line, "%q may have decimals or thousands: add --decimal comma or --decimal point", d.text)
		}
		if d.mark == decimal {
			continue
		}
		f.remark(fmt.Sprintf("in values such as %s (line %d), %q separates thousands; --decimal changes that", d.text, d.line, d.mark))
		for _, row := range f.graph {
			for i := range row {
				if row[i].mark == d.mark {
					row[i].delay *= 1000
				}
			}
		}
	}
	return nil
}

// mostListed bounds the lists in messages.
const mostListed = 5

func (f *file) skip(line int) {
	if f.counts.skipped++; len(f.skipped) < mostListed {
		f.skipped = append(f.skipped, line)
	}
}

func (f *file) remark(text string) { f.remarks = appendOnce(f.remarks, text) }

func (f *file) describe(format string) { f.formats = appendOnce(f.formats, format) }

func appendOnce(list []string, text string) []string {
	if len(list) == mostListed || slices.Contains(list, text) {
		return list
	}
	return append(list, text)
}

func (f *file) report() []string {
	notes := append([]string{fmt.Sprintf("%s; values: %d", strings.Join(f.formats, "; "), f.counts.values)}, f.remarks...)
	if c := f.counts; c.zeros+c.empty > 0 {
		notes = append(notes, fmt.Sprintf("taken as not measured: %d zero and %d empty values", c.zeros, c.empty))
	}
	if f.counts.skipped > 0 {
		notes = append(notes, "skipped lines without measurements: "+textfmt.Partial(f.skipped, f.counts.skipped, ", ", " and "))
	}
	return notes
}

// lineError is an error in a line of the file that is being read.
type lineError struct {
	line int
	error
}

func atLine(line int, format string, args ...any) error {
	return lineError{line, fmt.Errorf(format, args...)}
}

func inFile(name string, err error) error {
	if e, ok := errors.AsType[lineError](err); ok {
		return fmt.Errorf("%s:%d: %w", name, e.line, e.error)
	}
	return fmt.Errorf("%s: %w", name, err)
}
