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
	lost := r.overwritten(order)
	for _, o := range lost[:min(len(lost), maxWarnings)] {
		c := r.Changes[o.lost]
		warnings = append(warnings, fmt.Sprintf(`%s:%d: the link from %s to %s has no effect: line %d replaces it at the same time; `+
			`for a value in each direction, add "oneWay": true to both`, name, line(r.offsets[o.lost]), c.From, c.To, line(r.offsets[o.by])))
	}
	if more := len(lost) - maxWarnings; more > 0 {
		warnings = append(warnings, fmt.Sprintf("%s: %d more links have no effect for the same reason", name, more))
	}
	permute(r.Changes, order)
	p := r.Planet // a copy, so that the caller does not keep the text in memory
	return &p, warnings, nil
}

// maxWarnings bounds the output for a converted matrix, in which every second link has the same mistake.
const maxWarnings = 3

// overwrite describes a change without effect. lost is its index in Changes, and by is the index of the change that replaces it.
type overwrite struct{ lost, by int }

// overwritten returns the changes that have no effect, in the order of the file. Such a change is replaced in each of its
// directions by a later change with the same time. A change that is replaced by an equal Link is left out.
// order is the result of timeOrder.
func (p *Planet) overwritten(order []int) (out []overwrite) {
	n := len(p.Sites)
	index := make(map[string]int)
	for i, s := range p.Sites {
		index[s.Name] = i
	}
	// The loop goes backwards, so among the changes with the same time and direction it meets the effective change first.
	// effective has an entry for each direction: 1 + the index of the last effective change that the loop has met, or 0.
	effective := make([]int32, n*n)
	for _, i := range slices.Backward(order) {
		c := &p.Changes[i]
		from, to := index[c.From], index[c.To]
		forward, reverse := &effective[from*n+to], &effective[to*n+from]
		isSetAtSameTime := func(entry *int32) bool { return *entry > 0 && p.Changes[*entry-1].At == c.At }
		forwardReplaced := isSetAtSameTime(forward)
		if !forwardReplaced {
			*forward = int32(i + 1)
		}
		if !c.OneWay && !isSetAtSameTime(reverse) { // the change takes effect in the reverse direction
			*reverse = int32(i + 1)
			continue
		}
		by := int(*forward - 1)
		if forwardReplaced && p.Changes[by].Link != c.Link {
			out = append(out, overwrite{lost: i, by: by})
		}
	}
	slices.SortFunc(out, func(a, b overwrite) int { return a.lost - b.lost })
	return out
}

// timeOrder returns the indexes of changes in the order of a stable sort by time. Sorting the changes themselves
// would move each of them many times.
func timeOrder(changes []Change) []int {
	order := make([]int, len(changes))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int { return cmp.Or(cmp.Compare(changes[a].At, changes[b].At), a-b) })
	return order
}

// permute moves changes[order[i]] to changes[i], in place. It overwrites order.
func permute(changes []Change, order []int) {
	// Follow each cycle of the permutation. order[i] = i marks a position as finished.
	for start := range order {
		i := start
		for order[i] != start {
			next := order[i]
			changes[i], changes[next] = changes[next], changes[i]
			order[i] = i
			i = next
		}
		order[i] = i
	}
}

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
		r.offset = 0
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
