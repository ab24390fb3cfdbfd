package planet

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// A planet file is a JSON object, such as:
//
//	{"version": 1, "sites": [{"name": "a"}, {"name": "b"}], "links": [{"at": "10s", "from": "a", "to": "b", "delay": "40ms"}]}
//
// Each element of "links" becomes a Change. The file may list them in any order, and the parser sorts them by time.
// The parser walks the tokens itself, so that each error can name its line.

// Version is the version of the file format that this package reads and writes.
const Version = 1

// Limits of a file.
const (
	MaxSize  = 64 << 20 // bytes
	MaxSites = 1024
)

// Load reads a file.
func Load(name string) (*Planet, error) {
	text, err := plaintext.ReadFile(name, MaxSize)
	if _, namesFile := errors.AsType[*fs.PathError](err); namesFile {
		return nil, err
	} else if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return Parse(name, text)
}

// Parse reads the text of a file. Errors begin with name and line.
func Parse(name string, text []byte) (*Planet, error) {
	p, _, err := ParseWithWarnings(name, text)
	return p, err
}

// ParseWithWarnings is Parse, and also returns warnings about links that have no effect. They begin with name and line.
func ParseWithWarnings(name string, text []byte) (_ *Planet, warnings []string, _ error) {
	if len(text) > MaxSize {
		return nil, nil, fmt.Errorf("%s: larger than %d bytes", name, MaxSize)
	}
	line := func(offset int) int { return 1 + bytes.Count(text[:offset], []byte("\n")) }
	if !json.Valid(text) { // a web page may have replaced quotes and spaces, so undo that and check again
		text = []byte(plaintext.Typed(string(text)))
		if offset, err := findSyntaxError(text); err != nil {
			return nil, nil, fmt.Errorf("%s:%d: %w", name, line(offset), err)
		}
	}
	r := reader{scanner: scanner{text: text, known: make(map[string]string)}, names: make(map[string]bool)}
	if err := r.readFile(); err != nil {
		return nil, nil, fmt.Errorf("%s:%d: %w", name, line(r.offset), err)
	}
	order := timeOrder(r.Changes)
	lost := r.overwritten(order) // the changes that a later line replaces at the same time
	for _, o := range lost[:min(len(lost), maxWarnings)] {
		c := r.Changes[o.lost]
		warnings = append(warnings, fmt.Sprintf(`%s:%d: the link from %s to %s has no effect: line %d replaces it at the same time; `+
			`for a value in each direction, add "oneWay": true to both`, name, line(r.offsets[o.lost]), c.From, c.To, line(r.offsets[o.by])))
	}
	if more := len(lost) - maxWarnings; more > 0 {
		warnings = append(warnings, fmt.Sprintf("%s: %d more links have no effect for the same reason", name, more))
	}
	permute(r.Changes, order) // sorts only here, because the warnings need the indexes in the order of the file
	p := r.Planet             // a copy, so that the caller does not keep the text in memory
	return &p, warnings, nil
}

// maxWarnings bounds the warnings about a file. A file that was converted from a latency matrix lists each pair in both
// directions, and without "oneWay" every second link has the same mistake.
const maxWarnings = 3

// shortestLink is the shortest possible link in a file. Its length bounds the number of links in a text.
const shortestLink = `{"from":"a","to":"b"}`

// reader builds a Planet from the tokens of a file. After an error, the scanner's offset is the position of the mistake.
type reader struct {
	Planet
	scanner
	offsets []int           // for each of Changes, where it ends in the text
	names   map[string]bool // the names of Sites
}

// readFile reads the top-level object, and validates the planet.
func (r *reader) readFile() error {
	hasVersion := false
	err := r.object(func(key string) error {
		switch key {
		case "sites":
			return r.list(r.readSite)
		case "links":
			// Allocate once, for an upper bound of the number of links.
			n := min(bytes.Count(r.text[r.offset:], []byte("{")), len(r.text)/len(shortestLink))
			r.Changes, r.offsets = slices.Grow(r.Changes, n), slices.Grow(r.offsets, n)
			return r.list(r.readChange)
		}
		value, err := r.scalar(key)
		if err != nil {
			return err
		}
		switch key {
		case "version":
			hasVersion = true
			if value != fmt.Sprint(Version) {
				return fmt.Errorf("version %.20q: want %d; a newer program may read it", value, Version)
			}
		case "note":
			r.Note = value
		case "duration":
			r.Duration, err = parseMoment(key, value)
		case "stretch":
			r.Stretch, err = parseInRange(key, value, 1, 100)
		default:
			err = fmt.Errorf("%.40q is unknown: want version, note, duration, stretch, sites or links", key)
		}
		return err
	})
	if err != nil {
		return err
	}
	if len(r.Changes) == 0 { // drop the allocation for an empty list of links
		r.Changes = nil
	}
	oneSiteWithLink := len(r.Sites) == 1 && len(r.Changes) > 0
	enoughSites := len(r.Sites) >= 2 || oneSiteWithLink
	if !hasVersion || !enoughSites {
		r.offset = 0 // the error concerns the whole file, and so names line 1
		return fmt.Errorf(`not a planet: want "version": %d, and two "sites" or more, or one site with a link to itself`, Version)
	}
	return r.checkConsistency()
}

// checkConsistency checks the rules that involve several top-level keys, which may come in any order. It sets r.offset to
// the faulty link, or to 0, so that the error names the right line.
func (r *reader) checkConsistency() error {
	r.offset = 0
	for _, s := range r.Sites {
		if r.Stretch != 0 && s.Place == nil {
			return fmt.Errorf("site %q has no place: with a stretch, want its latitude and longitude", s.Name)
		}
	}
	for i, c := range r.Changes {
		r.offset = r.offsets[i]
		for _, name := range []string{c.From, c.To} {
			if !r.names[name] {
				return fmt.Errorf(`no site %.64q: want "from" and "to" out of "sites"`, name)
			}
		}
		if r.Duration > 0 && c.At >= r.Duration {
			return fmt.Errorf("at %v is never reached: want less than the duration, %v", c.At, r.Duration)
		}
	}
	return nil
}

// readSite reads one element of "sites".
func (r *reader) readSite() error {
	if len(r.Sites) == MaxSites {
		return fmt.Errorf("too many sites: want %d at most", MaxSites)
	}
	var (
		s           Site
		place       Place
		coordinates int // how many of latitude and longitude the site has
	)
	err := r.flatObject(func(key, value string) (err error) {
		switch key {
		case "name":
			s.Name = value
			return nil
		case "upload":
			s.Upload, err = parseHostRate(key, value)
			return err
		case "download":
			s.Download, err = parseHostRate(key, value)
			return err
		case "latitude":
			place.Latitude, err = parseInRange(key, value, -90, 90)
		case "longitude":
			place.Longitude, err = parseInRange(key, value, -180, 180)
		default:
			err = fmt.Errorf("%.40q is unknown: want name, latitude, longitude, upload or download", key)
		}
		// Only a coordinate, or an unknown key with its error, gets here.
		s.Place = &place
		coordinates++
		return err
	})
	if err == nil && coordinates == 1 {
		err = errors.New("half of a place: want latitude and longitude")
	}
	r.Sites = append(r.Sites, s)
	return cmp.Or(err, claimName(r.names, s.Name))
}

// claimName checks that the name of a site is valid and is not in taken, and adds it to taken.
func claimName(taken map[string]bool, name string) error {
	isForbidden := func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-_.", r)
	}
	if name == "" || len(name) > 63 || strings.ContainsFunc(name, isForbidden) {
		return fmt.Errorf(`site %.64q: want a name of 1 to 63 letters, digits, "-", "_" or "."`, name)
	}
	if taken[name] {
		return fmt.Errorf("site %q twice: want each name once", name)
	}
	taken[name] = true
	return nil
}

// readChange reads one element of "links".
func (r *reader) readChange() error {
	r.Changes = append(r.Changes, Change{})
	c := &r.Changes[len(r.Changes)-1]
	err := r.flatObject(func(key, value string) (err error) {
		switch key {
		case "from":
			c.From = value
		case "to":
			c.To = value
		case "at":
			c.At, err = parseMoment(key, value)
		case "oneWay":
			c.OneWay = value == "true"
			if value != "true" && value != "false" {
				err = fmt.Errorf("oneWay %.40q: want true or false", value)
			}
		default:
			err = c.Link.Set(key, value)
		}
		return err
	})
	if err == nil && (c.From == "" || c.To == "") {
		err = errors.New(`a link without its ends: want "from" and "to"`)
	}
	r.offsets = append(r.offsets, r.offset)
	return cmp.Or(err, c.Link.checkCombination())
}

// parseMoment parses a time since the beginning of the trace. Here and below, key is only for the error message.
func parseMoment(key, value string) (time.Duration, error) {
	d, err := textfmt.ParseDuration(value)
	if err != nil || d < 0 {
		return 0, fmt.Errorf("%s %.40q: want a time since the beginning, such as 90s or 1h30m", key, value)
	}
	return d, nil
}

func parseHostRate(key, value string) (int64, error) {
	bits, ok := ParseRate(normalised(value))
	if !ok {
		return 0, fmt.Errorf("%s %.40q: want %s", key, value, wantRate)
	}
	return bits, nil
}

func parseInRange(key, value string, low, high float64) (float64, error) {
	v, ok := parseNumber(value, "", low, high)
	if !ok {
		return 0, fmt.Errorf("%s %.40q: want a number from %v to %v", key, value, low, high)
	}
	return v, nil
}
