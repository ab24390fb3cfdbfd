// Package dataset converts published latency measurements into planets, and planets into the graphs of the Shadow
// simulator. It also has the command "import" of meshd planet and kubectl planet, so its errors name that command's flags.
//
// [Dataset.Read] streams a file through the reader of its format (table.go with list.go and matrix.go, atlas.go,
// gml.go) and keeps only the samples. [Dataset.Planet] reduces them to one delay for each direction, selects sites
// and fills the gaps.
//
// Terms:
//
//	location     a source or destination in the measurements; the locations that are selected become sites
//	sample       one measured one-way delay from a location to another
//	loop         a sample from a location to itself
//	moment       the samples of one state of the network; with Options.Every each file is a moment, otherwise all files are one
//	gap          a pair of locations, or a cell, without a measurement
//	placeholder  a cell such as "n/a" or "-", which stands for no measurement
//	text         a cell that is neither a number, nor empty, nor a placeholder
//	scale        the unit of a table's numbers, and whether they are round-trip times or one-way delays
//	note         a line that tells the user how the input was understood
package dataset

import (
	"fmt"
	"io"
	"math"
	"strings"
	"time"

	"golang.org/x/text/unicode/norm"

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
