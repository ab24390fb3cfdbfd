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

// ReadNames gives names and coordinates to the locations that were read, which the measurements often know only by a
// number. The table has a header with "name", and may have "id", "latitude" and "longitude", as WonderNetwork's list of
// servers does. Without "id", row n of the table names row n of a matrix without names.
func (d *Dataset) ReadNames(name string, r io.Reader) error {
	named, err := d.readNames(r)
	if err != nil {
		return inFile(name, err)
	}
	d.notef("%s: names for %d of %d locations", name, named, len(d.locations))
	return nil
}

// readNames does the work of ReadNames, and returns the number of locations that got a name.
func (d *Dataset) readNames(r io.Reader) (int, error) {
	text, err := openText(r)
	if err != nil {
		return 0, err
	}
	in := newLines(text)
	rows := 0
	named := make(map[uint16]bool)
	var header []string
	var separator byte
	for line, ok := in.next(); ok; line, ok = in.next() {
		if header == nil { // Lines before the header are ignored.
			header, separator = namesHeader(line)
			continue
		}
		r := row{in.number, split(line, separator)}
		if r.width() == 0 || isComment(line) {
			continue
		}
		// cell returns the row's cell in the first column that has any of these headers.
		cell := func(names ...string) string {
			if i := slices.IndexFunc(header, func(h string) bool { return slices.Contains(names, h) }); i >= 0 {
				return r.cell(i)
			}
			return ""
		}
		id := cell("id")
		rows++
		if !slices.Contains(header, "id") {
			id = strconv.Itoa(rows)
		}
		i, measured := d.byKey[keyOf(id)]
		place, err := placeOf(cell("latitude", "lat"), cell("longitude", "lon", "lng"))
		switch {
		case !measured: // The table may list more locations than the measurements have.
		case err != nil:
			return 0, lineError{r.line, err}
		case r.width() > len(header) || cell("name") == "" || named[i]:
			return 0, atLine(r.line, "id %.40q: want it once, with a name, in a row of %d columns", id, len(header))
		default:
			named[i] = true
			d.locations[i].name = cell("name")
			d.locations[i].place = place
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

// namesHeader returns the headers in a line and their separator, if one of the headers is "name". Otherwise it returns nil.
func namesHeader(line string) (header []string, separator byte) {
	for _, separator := range []byte(",;\t") {
		if names := headerNames(row{cells: split(line, separator)}); slices.Contains(names, "name") {
			return names, separator
		}
	}
	return nil, 0
}

// placeOf parses coordinates in degrees, with a decimal point or comma. It returns nil if both coordinates are empty.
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

// siteName makes a valid name of a site: "East US 2" becomes east-us-2. A site name has at most 63 bytes, and the result
// leaves room for the suffix that siteNames adds to duplicates.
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
	name = strings.Join(parts, "-")
	if name == "" {
		return "site"
	}
	return strings.ToValidUTF8(name[:min(len(name), 63-len("-65535"))], "")
}

// siteNames returns a different site name for each location. Of locations that would have the same name, the later ones
// get the suffixes -2, -3 and so on.
func (d *Dataset) siteNames() []string {
	names := make([]string, len(d.locations))
	taken := make(map[string]int) // for each name in use, the last suffix that was tried, or 1
	var duplicates []int
	for i, l := range d.locations {
		names[i] = siteName(l.name)
		if taken[names[i]] > 0 {
			duplicates = append(duplicates, i)
		}
		taken[names[i]] = 1
	}
	for _, i := range duplicates {
		base := names[i]
		for taken[names[i]] > 0 {
			taken[base]++
			names[i] = fmt.Sprint(base, "-", taken[base])
		}
		taken[names[i]] = 1
	}
	return names
}
