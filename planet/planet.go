// Package planet describes the network between sites over time: latency, loss, bandwidth and outages.
// A Planet is such a trace. It is recorded in a mesh or written by hand, and replayed in a mesh, in
// network namespaces or in virtual time. docs/testbed/planet.md describes its file.
//
// Terms:
//   - A Link is the impairment of one direction between two sites. A Change replaces a Link at a time in the trace.
//   - Record makes a Planet from Surveys. In a Survey, the gateways probe each other for at most one Window of 10 s.
//     A Series has the round-trip times from one gateway to another in one Survey.
package planet

import (
	"context"
	"math"
	"slices"
	"time"
)

// Planet is the content of a file.
type Planet struct {
	Note     string        // free text that says where the trace comes from
	Duration time.Duration // 0: it has no end
	// Stretch is the ratio of cable length to great-circle distance. If it is not 0, sites with a
	// Place have the latency of light in fibre over that length, until a Change says otherwise.
	Stretch float64
	Sites   []Site
	Changes []Change // in the order of time
}

// Site is one end of links.
type Site struct {
	Name  string
	Place *Place // nil: unknown
	// Upload and Download are the rates at which each host of the site can send and receive, in bits per second;
	// 0: unlimited. They apply only to Kubernetes pods under a Planet resource. Gateways do not emulate them.
	Upload, Download int64
}

// Place is a point on the earth, in degrees north and east.
type Place struct{ Latitude, Longitude float64 }

// Pair is one direction between two sites. If both are the same site, it is the link between any two of its hosts.
type Pair struct{ From, To string }

// Change replaces all properties of a link from a given time on.
type Change struct {
	At time.Duration
	Pair
	OneWay bool // false: the reverse direction is the same
	Link   Link
}

// Table holds the links between every pair of some sites at one moment.
type Table map[Pair]Link

const (
	earthRadius  = 6371.0088           // km, the mean (IUGG)
	lightInFibre = 299792.458 / 1.4682 // km/s: group index of single-mode fibre at 1550 nm (Corning SMF-28)
)

// kilometres is the great-circle distance, by the haversine formula.
func (a Place) kilometres(b Place) float64 {
	const degree = math.Pi / 180
	north, east := math.Sin((b.Latitude-a.Latitude)*degree/2), math.Sin((b.Longitude-a.Longitude)*degree/2)
	return 2 * earthRadius * math.Asin(math.Sqrt(min(1, north*north+math.Cos(a.Latitude*degree)*math.Cos(b.Latitude*degree)*east*east)))
}

// Names returns the names of the sites.
func (p *Planet) Names() []string {
	names := make([]string, len(p.Sites))
	for i, s := range p.Sites {
		names[i] = s.Name
	}
	return names
}

// At returns the links at a moment. A link starts with the delay of the fibre between its sites (see Stretch), or without
// any impairment. The changes up to the moment then replace it, so a negative moment gives the links before all changes.
// The link within a site is in the table only once a Change has set it.
func (p *Planet) At(moment time.Duration) Table {
	t := make(Table, len(p.Sites)*len(p.Sites))
	for _, a := range p.Sites {
		for _, b := range p.Sites {
			if a.Name == b.Name {
				continue
			}
			var l Link
			if a.Place != nil && b.Place != nil {
				seconds := a.Place.kilometres(*b.Place) * p.Stretch / lightInFibre
				l.Delay = time.Duration(seconds * 1e9).Round(resolution)
			}
			t[Pair{a.Name, b.Name}] = l
		}
	}
	t.advance(p.Changes, moment)
	return t
}

// advance applies the changes up to and including a moment to the table, and returns the later changes.
func (t Table) advance(changes []Change, moment time.Duration) []Change {
	for ; len(changes) > 0 && changes[0].At <= moment; changes = changes[1:] {
		c := changes[0]
		t[c.Pair] = c.Link
		if !c.OneWay {
			t[Pair{c.To, c.From}] = c.Link
		}
	}
	return changes
}

// Play replays the planet in real time. It calls apply with all links at the start, and whenever a link has changed.
// If again is not 0, at most that time passes between two calls. Changes that become due while apply is busy are passed
// together in the next call. The table is valid only during the call.
// Play returns nil after Duration, or the error of ctx or of apply.
func (p *Planet) Play(ctx context.Context, again time.Duration, apply func(at time.Duration, t Table) error) error {
	table := p.At(-1) // the links before the first change
	rest := p.Changes
	began := time.Now()
	for now := time.Duration(0); p.Duration == 0 || now < p.Duration; now = time.Since(began) {
		rest = table.advance(rest, now)
		if err := apply(now, table); err != nil {
			return err
		}
		var moments []time.Duration // the loop wakes at the earliest of these
		if len(rest) > 0 {
			moments = append(moments, rest[0].At)
		}
		if p.Duration > 0 {
			moments = append(moments, p.Duration)
		}
		if again > 0 {
			moments = append(moments, now+again)
		}
		var next <-chan time.Time
		if len(moments) > 0 {
			next = time.After(slices.Min(moments) - time.Since(began))
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-next:
		}
	}
	return nil
}

// Only returns the planet restricted to these sites.
func (p *Planet) Only(names ...string) *Planet {
	kept := make(map[string]bool)
	for _, name := range names {
		kept[name] = true
	}
	out := *p
	out.Sites = slices.DeleteFunc(slices.Clone(p.Sites), func(s Site) bool { return !kept[s.Name] })
	out.Changes = nil
	for _, c := range p.Changes {
		if kept[c.From] && kept[c.To] {
			out.Changes = append(out.Changes, c)
		}
	}
	return &out
}

// BetweenSites returns the part of the planet that gateways can emulate: it has no links within a site, and no rates
// of hosts. reduced has the names of the sites that had such a link or rate.
func (p *Planet) BetweenSites() (_ *Planet, reduced []string) {
	out := *p
	within := make(map[string]bool) // the sites that have a link between their own hosts
	for _, c := range p.Changes {
		if c.From == c.To {
			within[c.From] = true
		}
	}
	if len(within) > 0 { // spares a copy of all links
		out.Changes = slices.DeleteFunc(slices.Clone(p.Changes), func(c Change) bool { return c.From == c.To })
	}
	out.Sites = nil
	for _, s := range p.Sites {
		if within[s.Name] || s.Upload > 0 || s.Download > 0 {
			reduced = append(reduced, s.Name)
		}
		out.Sites = append(out.Sites, Site{Name: s.Name, Place: s.Place})
	}
	return &out, reduced
}

func (p Pair) reversed() Pair { return Pair{p.To, p.From} }

// sorted returns the pair with its names in alphabetical order, which is the same for both directions.
func (p Pair) sorted() Pair { return Pair{min(p.From, p.To), max(p.From, p.To)} }

func comparePairs(a, b Pair) int {
	return slices.Compare([]string{a.From, a.To}, []string{b.From, b.To})
}

// bothWays returns the changes that set both directions of a pair: a single change if the links are equal, or else two.
func bothWays(at time.Duration, pair Pair, there, back Link) []Change {
	if there == back {
		return []Change{{At: at, Pair: pair, Link: there}}
	}
	return []Change{
		{At: at, Pair: pair, OneWay: true, Link: there},
		{At: at, Pair: pair.reversed(), OneWay: true, Link: back},
	}
}
