package dataset

import (
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/planet"
)

// maxChanges lets the conversion give up early on a planet that is too large. A planet file cannot hold more changes,
// because no change has a shorter line than this example.
const maxChanges = planet.MaxSize / len(`    {"from": "a", "to": "b", "delay": "1ms"},`)

// ErrTooLarge says that the planet does not fit into a file.
var ErrTooLarge = errors.New("the planet is larger than the 64 MiB of a planet file: want fewer sites (--pick N), or --symmetric")

// conversion is the state of Dataset.Planet.
type conversion struct {
	*Dataset
	planet planet.Planet
	chosen []uint16                                           // the location of each site of the planet
	counts struct{ repeated, mirrored, gaps, asymmetric int } // for the notes; report says what each one counts
}

// Planet converts the measurements into a planet. Call it once, after at least one Read.
//
// Planet reduces the samples to one for each direction, and selects the sites by the first moment. The links of the first
// moment become the planet's initial changes. Each later moment adds the links that differ from the moment before.
func (d *Dataset) Planet() (*planet.Planet, error) {
	c := &conversion{Dataset: d}
	loops := make([][]sample, len(d.moments)) // the delays within the locations, by moment and location
	for i := range d.moments {
		d.moments[i].add(uint16(len(d.locations) - 1)) // Adds no sample, but gives each location a row.
		c.counts.repeated += d.moments[i].reduce()
		loops[i] = d.moments[i].takeLoops()
	}
	names := d.siteNames()
	var err error
	if c.chosen, err = d.selection(d.moments[0], names); err != nil {
		return nil, err
	}
	for _, i := range c.chosen {
		l := d.locations[i]
		c.planet.Sites = append(c.planet.Sites, planet.Site{Name: names[i], Place: l.place, Upload: l.upload, Download: l.download})
	}
	var before []sample       // the links of the previous moment
	if d.options.Every == 0 { // A single moment has at most one change for each direction, so one allocation is enough.
		c.planet.Changes = make([]planet.Change, 0, len(c.chosen)*len(c.chosen))
	}
	for i, g := range d.moments {
		now, err := c.matrix(g, loops[i])
		if err != nil && d.options.Every > 0 {
			err = inFile(d.files[i], err)
		}
		if err != nil {
			return nil, err
		}
		if err := c.addChanges(time.Duration(i)*d.options.Every, before, now); err != nil {
			return nil, err
		}
		before = now
		if i == 0 {
			c.noteRange(now)
		}
	}
	c.planet.Duration = time.Duration(len(d.moments)) * d.options.Every
	c.report()
	p := c.planet // a copy, so that the caller does not keep the samples in memory
	return &p, nil
}

// matrix returns the links between the n chosen locations; the link from site a to site b has the index a*n+b.
// g and loops are the samples of one moment. A pair without a measurement is treated as Options.Gaps says: it gets
// the shortest path over measured pairs, or 100 % loss, or it is an error.
func (c *conversion) matrix(g graph, loops []sample) ([]sample, error) {
	n := len(c.chosen)
	links := make([]sample, n*n)
	for b, to := range c.chosen {
		var paths []sample // the shortest paths to this destination, computed at its first gap
		for a, from := range c.chosen {
			s, measured := g.find(from, to)
			if s.mirrored {
				c.counts.mirrored++
			}
			if a == b {
				s = loops[from]
			} else if !measured {
				c.counts.gaps++
				if paths == nil && c.options.Gaps != GapsDown {
					paths = g.pathsTo(to)
				}
				switch {
				case c.options.Gaps == GapsDown:
					s = sample{loss: 1}
				case c.options.Gaps == GapsRefuse:
					return nil, fmt.Errorf("%s has no measurement: want other --sites, or --gaps path or down", c.pair(b, a))
				case math.IsInf(paths[from].delay, 1):
					return nil, fmt.Errorf("%s has no measurement, and no path over other locations: want other --sites, or --gaps down", c.pair(b, a))
				default:
					s = paths[from]
				}
			}
			if s.delay > float64(planet.MaxDelay) {
				return nil, fmt.Errorf("%s has a one-way delay of %.4g s: want at most %v s; check --unit, or choose other --sites", c.pair(a, b), s.delay/1e9, planet.MaxDelay.Seconds())
			}
			links[a*n+b] = s
		}
	}
	return links, nil
}

func (c *conversion) pair(a, b int) string {
	return fmt.Sprintf("the pair %s and %s", c.planet.Sites[a].Name, c.planet.Sites[b].Name)
}

// addChanges adds a change at the given time for each pair whose links differ between before and now, which are results
// of matrix. before is nil for the first moment. A pair whose two directions differ gets two one-way changes.
func (c *conversion) addChanges(at time.Duration, before, now []sample) error {
	p, n := &c.planet, len(c.chosen)
	for a := range n {
		for b := a; b < n; b++ {
			there, back := now[a*n+b], now[b*n+a]
			// A site gets a link to itself only if that delay was measured.
			unmeasuredLoop := before == nil && a == b && there == (sample{})
			unchanged := before != nil && there.link() == before[a*n+b].link() && back.link() == before[b*n+a].link()
			if unmeasuredLoop || unchanged {
				continue
			}
			if c.options.Symmetric {
				there = mean(there, back)
				back = there
			}
			from, to := p.Sites[a].Name, p.Sites[b].Name
			oneWay := there.link() != back.link()
			p.Changes = append(p.Changes, planet.Change{At: at, Pair: planet.Pair{From: from, To: to}, OneWay: oneWay, Link: there.link()})
			if oneWay {
				c.counts.asymmetric++
				p.Changes = append(p.Changes, planet.Change{At: at, Pair: planet.Pair{From: to, To: from}, OneWay: true, Link: back.link()})
			}
		}
		if len(p.Changes) > maxChanges {
			return ErrTooLarge
		}
	}
	return nil
}

// link returns the sample as a link, with the delay rounded to nanoseconds and the loss to six decimals.
func (s sample) link() planet.Link {
	return planet.Link{Delay: time.Duration(math.Round(s.delay)), Loss: math.Round(float64(s.loss)*1e6) / 1e6}
}

// noteRange adds a note with the range and the median of the round-trip times, so that the user notices a wrong unit.
func (c *conversion) noteRange(links []sample) {
	var rtts []time.Duration
	for a, n := 0, len(c.chosen); a < n; a++ {
		for b := range a {
			if rtt := links[a*n+b].delay + links[b*n+a].delay; rtt > 0 {
				rtts = append(rtts, time.Duration(rtt).Round(time.Microsecond))
			}
		}
	}
	slices.Sort(rtts)
	if len(rtts) > 0 {
		c.notef("%d sites with round-trip times from %v to %v, median %v", len(c.chosen), rtts[0], rtts[len(rtts)-1], rtts[len(rtts)/2])
	}
}

// report notes how many values were reduced, mirrored or estimated. It writes the same counts and the origin of the data
// into the planet's own Note, for readers of the planet file.
func (c *conversion) report() {
	files := make([]string, len(c.files))
	for i, name := range c.files {
		files[i] = filepath.Base(name)
	}
	c.planet.Note = "imported from " + textfmt.List(files, mostListed)
	if c.options.Pick > 0 {
		c.planet.Note += fmt.Sprintf("; %d of %d locations, picked with seed %d", c.options.Pick, len(c.locations), c.options.Seed)
	}
	gaps := "pairs without a measurement, estimated by the shortest path"
	if c.options.Gaps == GapsDown {
		gaps = "pairs without a measurement, set to 100% loss"
	}
	for _, count := range []struct {
		n    int
		what string
	}{
		{c.counts.repeated, "directions with several values, reduced to their median"},
		{c.counts.mirrored, "pairs measured in one direction, which is used for both"},
		{c.counts.asymmetric, "pairs whose directions differ, kept as one-way links"},
		{c.counts.gaps / 2, gaps}, // matrix counts both directions of a pair
	} {
		if count.n > 0 {
			c.notef("%s: %d", count.what, count.n)
			c.planet.Note += fmt.Sprintf("; %s: %d", count.what, count.n)
		}
	}
}
