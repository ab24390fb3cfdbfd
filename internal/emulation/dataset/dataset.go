// Package dataset converts published latency measurements into planets, and planets into the graphs of the Shadow
// simulator. It also has the command "import" of meshd planet and kubectl planet, so its errors name that command's flags.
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

// Options supply what the files do not say, and choose which planet to make of the files. The zero value is valid.
type Options struct {
	Unit    time.Duration // the unit of values that have none; 0: the file must name the unit
	OneWay  bool          // the values of tables are one-way delays, not round-trip times
	Column  string        // the header of the column with a list's values; empty: the median or mean
	Decimal byte          // the decimal mark, '.' or ',', for values such as 1,234; 0: the file must show the mark
	Every   time.Duration // each file is in effect for this long; 0: all files are samples of one state

	Sites     []string // the sites that must be in the planet; if Pick is 0, the planet has no others
	Pick      int      // number of sites; 0: all
	Seed      uint64   // the seed of the random choice for Pick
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

// Dataset holds the samples of the files that were read. After an error it is of no further use.
type Dataset struct {
	options   Options
	locations []location
	byKey     map[string]uint16 // indexes into locations, by key and by the name as it was first spelled
	moments   []graph           // one graph for all files, or with Options.Every a graph for each file
	samples   int               // the number of samples in all files
	files     []string          // the names of the files that were read
	notes     []string
}

// location is a source or destination of measurements. The locations that are selected become sites.
type location struct {
	key   string // the identifier in the files, normalised by keyOf
	name  string // for people; not yet a valid site name
	place *planet.Place

	upload, download int64 // the bandwidth of its hosts, in bits per second
}

// New returns an empty Dataset.
func New(o Options) *Dataset { return &Dataset{options: o, byKey: make(map[string]uint16)} }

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
	if d.options.Every > 0 || len(d.moments) == 0 {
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
	case ok: // The location is known under another spelling.
	case len(d.locations) == maxLocations:
		return 0, fmt.Errorf("more than %d locations: want a part of the data", maxLocations)
	default:
		i = uint16(len(d.locations))
		name = strings.Clone(name)
		d.locations = append(d.locations, location{key: strings.Clone(key), name: name})
		d.byKey[d.locations[i].key] = i
		d.byKey[name] = i
	}
	return i, nil
}

// keyOf normalises a name: Unicode NFC, single spaces and lower case.
func keyOf(name string) string {
	return strings.ToLower(strings.Join(strings.Fields(norm.NFC.String(name)), " "))
}

// file is the state of one call of Read.
//
// A value such as 1,234 is ambiguous, because its mark may separate decimals or thousands. Such a value is first stored
// with decimals. At the end of the file, resolveAmbiguous corrects the sample if the mark turns out to separate thousands.
type file struct {
	*Dataset
	graph      graph            // the samples of this file
	keepsLoops bool             // values from a location to itself are kept
	separator  byte             // the separator of cells
	titles     scale            // what the lines around the table say about its values
	marks      []byte           // the decimal marks of values that can be read in one way only
	ambiguous  []ambiguousValue // the first ambiguous value, for each mark
	sides      map[uint16]side  // whether a location has a row or a column in the file's matrices
	formats    []string         // how the file was understood
	remarks    []string         // further notes for the user
	skipped    []int            // the first lines that hold no measurement
	counts     struct{ values, zeros, empty, skipped int }
}

// ambiguousValue is a value whose mark may separate decimals or thousands.
type ambiguousValue struct {
	line int
	text string
	mark byte
}

// read tells the format from the beginning of the text, and reads the whole file into f.graph.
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
	return f.resolveAmbiguous()
}

// add records one value as a sample of the one-way delay. A placeholder or a zero counts as not measured. The delay
// within a location is kept only from GML, because the diagonal of a table is often a host's ping to itself.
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
		if v.isAmbiguous {
			next.mark = v.mark
			markIsListed := slices.ContainsFunc(f.ambiguous, func(d ambiguousValue) bool { return d.mark == v.mark })
			if !markIsListed {
				f.ambiguous = append(f.ambiguous, ambiguousValue{line, v.text, v.mark})
			}
		}
		f.graph.add(from, next)
		f.samples++
		f.counts.values++
	}
	if v.mark != 0 && !v.isAmbiguous && !slices.Contains(f.marks, v.mark) {
		f.marks = append(f.marks, v.mark)
	}
	return nil
}

// resolveAmbiguous decides which mark is the decimal mark, by the option or by the other values of the file. It then
// multiplies the samples of ambiguous values with the other mark by 1000.
func (f *file) resolveAmbiguous() error {
	decimal := f.options.Decimal
	onlyAmbiguousPoints := len(f.marks) == 0 && len(f.ambiguous) == 1 && f.ambiguous[0].mark == '.'
	switch {
	case decimal != 0: // The user has named the mark.
	case len(f.marks) == 1:
		decimal = f.marks[0]
	case onlyAmbiguousPoints && f.separator != ';':
		decimal = '.' // A spreadsheet with decimal commas would have written semicolons.
	}
	for _, d := range f.ambiguous {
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

// skip records a line that holds no measurement, for the notes.
func (f *file) skip(line int) {
	f.counts.skipped++
	if len(f.skipped) < mostListed {
		f.skipped = append(f.skipped, line)
	}
}

func (f *file) remark(text string) { f.remarks = appendOnce(f.remarks, text) }

func (f *file) describe(format string) { f.formats = appendOnce(f.formats, format) }

// appendOnce appends text, unless the list already has that text or mostListed entries.
func appendOnce(list []string, text string) []string {
	if len(list) == mostListed || slices.Contains(list, text) {
		return list
	}
	return append(list, text)
}

// report returns the notes on the file: its format, the remarks, and what was left out.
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

// inFile puts "NAME:LINE: " before a lineError, and "NAME: " before any other error.
func inFile(name string, err error) error {
	if e, ok := errors.AsType[lineError](err); ok {
		return fmt.Errorf("%s:%d: %w", name, e.line, e.error)
	}
	return fmt.Errorf("%s: %w", name, err)
}
