package dataset

import (
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"golang.org/x/text/unicode/norm"

	"github.com/planetmesh/planetmesh/planet"
)

// ReadNames gives names and coordinates to the locations that were read. The table has a header with "name", and may
// have "id", "latitude" and "longitude", as WonderNetwork's list of servers does. Without "id", its rows are those of a
// matrix without names.
func (d *Dataset) ReadNames(name string, r io.Reader) error {
	named, err := d.readNames(r)
	if err != nil {
		return inFile(name, err)
	}
	d.notef("%s: names for %d of %d locations", name, named, len(d.locations))
	return nil
}

func (d *Dataset) readNames(r io.Reader) (int, error) {
	text, err := openText(r)
	if err != nil {
		return 0, err
	}
	in, rows, named := newLines(text), 0, make(map[uint16]bool)
	var header []string
	var separator byte
	for line, ok := in.next(); ok; line, ok = in.next() {
		if header == nil {
			header, separator = namesHeader(line)
			continue
		}
		r := row{in.number, split(line, separator)}
		if r.width() == 0 || isComment(line) {
			continue
		}
		cell := func(names ...string) string {
			if i := slices.IndexFunc(header, func(h string) bool { return slices.Contains(names, h) }); i >= 0 {
				return r.cell(i)
			}
			return ""
		}
		id := cell("id")
		if rows++; !slices.Contains(header, "id") {
			id = strconv.Itoa(rows)
		}
		i, measured := d.byKey[keyOf(id)]
		place, err := placeOf(cell("latitude", "lat"), cell("longitude", "lon", "lng"))
		switch {
		case !measured:
		case err != nil:
			return 0, lineError{r.line, err}
		case r.width() > len(header) || cell("name") == "" || named[i]:
			return 0, atLine(r.line, "id %.40q: want it once, with a name, in a row of %d columns", id, len(header))
		default:
			named[i], d.locations[i].name, d.locations[i].place = true, cell("name"), place
		}
	}
	switch {
	case in.err != nil:
		return 0, in.err
	case header == nil:
		return 0, errors.New("no header: want a first line such as id,name,latitude,longitude")
	case len(named) == 0:
		return 0, fmt.Errorf("no id occurs in the measurements: want ids such as %.40q", d.locations[0].key)
	case !slices.Contains(header, "id") && rows != len(d.locations):
		return 0, fmt.Errorf("%d names for %d locations: want one for each, or a column id", rows, len(d.locations))
	}
	return len(named), nil
}

// namesHeader returns the columns of a line that has one called "name", or nil.
func namesHeader(line string) (header []string, separator byte) {
	for _, separator := range []byte(",;\t") {
		if names := headerNames(row{cells: split(line, separator)}); slices.Contains(names, "name") {
			return names, separator
		}
	}
	return nil, 0
}

// placeOf returns nil if both coordinates are empty.
func placeOf(latitude, longitude string) (place *planet.Place, _ error) {
	if latitude == "" && longitude == "" {
		return nil, nil
	}
	degrees := func(text string, most float64) (float64, bool) {
		v, err := strconv.ParseFloat(strings.Replace(text, ",", ".", 1), 64)
		return v, err == nil && math.Abs(v) <= most
	}
	north, okNorth := degrees(latitude, 90)
	east, okEast := degrees(longitude, 180)
	if !okNorth || !okEast {
		return nil, fmt.Errorf("coordinates %.40q and %.40q: want a latitude from -90 to 90 and a longitude from -180 to 180", latitude, longitude)
	}
	return &planet.Place{Latitude: north, Longitude: east}, nil
}

// siteName makes a valid name of a site: "East US 2" becomes east-us-2. It leaves room for a suffix.
func siteName(name string) string {
	name = strings.Map(func(r rune) rune {
		if unicode.IsMark(r) { // an accent without a composed form must not split the word
			return -1
		}
		return unicode.ToLower(r)
	}, norm.NFC.String(name))
	parts := strings.FieldsFunc(name, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-_.", r)
	})
	if name = strings.Join(parts, "-"); name == "" {
		return "site"
	}
	return strings.ToValidUTF8(name[:min(len(name), 63-len("-65535"))], "")
}

// siteNames returns a different name for each location. Those that would be the same get -2, -3 and so on.
func (d *Dataset) siteNames() []string {
	names, taken := make([]string, len(d.locations)), make(map[string]int)
	var again []int
	for i, l := range d.locations {
		if names[i] = siteName(l.name); taken[names[i]] > 0 {
			again = append(again, i)
		}
		taken[names[i]] = 1
	}
	for _, i := range again {
		for base := names[i]; taken[names[i]] > 0; names[i] = fmt.Sprint(base, "-", taken[base]) {
			taken[base]++
		}
		taken[names[i]] = 1
	}
	return names
}
