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

// maxChanges is more than a planet file can hold: no line of it is shorter.
const maxChanges = planet.MaxSize / len(`    {"from": "a", "to": "b", "delay": "1ms"},`)

// ErrTooLarge says that the planet does not fit into a file.
var ErrTooLarge = errors.New("the planet is larger than the 64 MiB of a planet file: want fewer sites (--pick N), or --symmetric")

// conversion is the state of Dataset.Planet.
type conversion struct {
	*Dataset
	planet planet.Planet
	chosen []uint16
	counts struct{ repeated, mirrored, gaps, asymmetric int }
}

// Planet converts the measurements. Call it once, after at least one Read.
func (d *Dataset) Planet() (*planet.Planet, error) {
	c := &conversion{Dataset: d}
	loops := make([][]sample, len(d.moments))
	for i := range d.moments {
		d.moments[i].add(uint16(len(d.locations) - 1)) // a row for each location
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
	var before []sample
	if d.o.Every == 0 { // spares the copies of a growing list
		c.planet.Changes = make([]planet.Change, 0, len(c.chosen)*len(c.chosen))
	}
	for i, g := range d.moments {
		now, err := c.matrix(g, loops[i])
		if err != nil && d.o.Every > 0 {
			err = inFile(d.files[i], err)
		}
		if err != nil {
			return nil, err
		}
		if err := c.addChanges(time.Duration(i)*d.o.Every, before, now); err != nil {
			return nil, err
		}
		if before = now; i == 0 {
			c.noteRange(now)
		}
	}
	c.planet.Duration = time.Duration(len(d.moments)) * d.o.Every
	c.report()
	p := c.planet // a copy, so that the caller does not keep the samples in memory
	return &p, nil
}

// matrix returns the links between the chosen locations, row by row.
func (c *conversion) matrix(g graph, loops []sample) ([]sample, error) {
	n := len(c.chosen)
	links := make([]sample, n*n)
	for b, to := range c.chosen {
		var paths []sample
		for a, from := range c.chosen {
			s, measured := g.find(from, to)
			if s.mirrored {
				c.counts.mirrored++
			}
			if a == b {
				s = loops[from]
			} else if !measured {
				c.counts.gaps++
				if paths == nil && c.o.Gaps != GapsDown {
					paths = g.pathsTo(to)
				}
				switch {
				case c.o.Gaps == GapsDown:
					s = sample{loss: 1}
				case c.o.Gaps == GapsRefuse:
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

func (c *conversion) addChanges(at time.Duration, before, now []sample) error {
	p, n := &c.planet, len(c.chosen)
	for a := range n {
		for b := a; b < n; b++ {
			there, back := now[a*n+b], now[b*n+a]
			if before == nil && a == b && there == (sample{}) ||
				before != nil && there.link() == before[a*n+b].link() && back.link() == before[b*n+a].link() {
				continue
			}
			if c.o.Symmetric {
				there = mean(there, back)
				back = there
			}
			from, to, oneWay := p.Sites[a].Name, p.Sites[b].Name, there.link() != back.link()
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

func (s sample) link() planet.Link {
	return planet.Link{Delay: time.Duration(math.Round(s.delay)), Loss: math.Round(float64(s.loss)*1e6) / 1e6}
}

// noteRange lets the user see a wrong unit.
func (c *conversion) noteRange(links []sample) {
	var rtts []time.Duration
	for a, n := 0, len(c.chosen); a < n; a++ {
		for b := range a {
			if rtt := links[a*n+b].delay + links[b*n+a].delay; rtt > 0 {
				rtts = append(rtts, time.Duration(rtt).Round(time.Microsecond))
			}
		}
	}
	if slices.Sort(rtts); len(rtts) > 0 {
		c.notef("%d sites with round-trip times from %v to %v, median %v", len(c.chosen), rtts[0], rtts[len(rtts)-1], rtts[len(rtts)/2])
	}
}

// report writes the notes, and those that a reader of the planet needs into its own.
func (c *conversion) report() {
	files := make([]string, len(c.files))
	for i, name := range c.files {
		files[i] = filepath.Base(name)
	}
	c.planet.Note = "imported from " + textfmt.List(files, mostListed)
	if c.o.Pick > 0 {
		c.planet.Note += fmt.Sprintf("; %d of %d locations, picked with seed %d", c.o.Pick, len(c.locations), c.o.Seed)
	}
	gaps := "pairs without a measurement, estimated by the shortest path"
	if c.o.Gaps == GapsDown {
		gaps = "pairs without a measurement, set to 100% loss"
	}
	for _, count := range []struct {
		n    int
		what string
	}{
		{c.counts.repeated, "directions with several values, reduced to their median"},
		{c.counts.mirrored, "pairs measured in one direction, which is used for both"},
		{c.counts.asymmetric, "pairs whose directions differ, kept as one-way links"},
		{c.counts.gaps / 2, gaps},
	} {
		if count.n > 0 {
			c.notef("%s: %d", count.what, count.n)
			c.planet.Note += fmt.Sprintf("; %s: %d", count.what, count.n)
		}
	}
}
