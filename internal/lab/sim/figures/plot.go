package figures

import (
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"
)

// panels are the columns of the plot.
var panels = []Scenario{MassStart, Join, Heal, CrashViews, Idle}

// Sizes in the plot, in its units.
const (
	left, top                    = 48, 26 // of the first diagram
	panelWidth, panelHeight      = 150, 150
	columnWidth, rowHeight       = panelWidth + 18, panelHeight + 62
	plotWidth, plotHeight        = left + 5*columnWidth, top + 2*rowHeight - 14
	fewestGateways, mostGateways = 22, 450
)

// Plot writes an SVG file: for each scenario the time (above) and the bytes
// per gateway and second (below) against the number of gateways, a line for each
// system through its medians, with bars to the largest time. A triangle is a
// median that the limit cut off.
func Plot(path string, figures []Figure) error {
	s := &svg{figures: figures}
	s.add(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="Arial,Helvetica,sans-serif" font-size="10" text-anchor="middle">`,
		plotWidth, plotHeight)
	s.add(`<rect width="100%%" height="100%%" fill="#fff"/>`)
	times, traffic := s.axis(0, 0.04, 1000, timePoint), s.axis(1, 10, 100_000, duringPoint, idlePoint)
	for i, scenario := range panels {
		x := axis{fewestGateways, mostGateways, float64(left + i*columnWidth), panelWidth}
		if scenario == Idle {
			s.legend(x.at, times.at-panelHeight)
			s.panel(x, traffic, scenario, "idle, traffic", idlePoint)
			continue
		}
		s.panel(x, times, scenario, title(scenario), timePoint)
		s.panel(x, traffic, scenario, title(scenario)+", traffic", duringPoint)
	}
	s.labels(times, "s")
	s.labels(traffic, "B/s per gateway")
	s.add("</svg>")
	return os.WriteFile(path, []byte(s.String()), 0o644) //nolint:gosec // a document
}

// point is the median of a group and how far up the largest is; ok is false if
// there is nothing to draw, cut that the median is a lower bound.
type point func(Summary) (median, most float64, cut, ok bool)

func timePoint(s Summary) (median, most float64, cut, ok bool) {
	return max(s.Median.Seconds(), Step.Seconds()), max(s.Max.Seconds(), Step.Seconds()), s.AtLeast(0.5), s.Count > 0
}

func duringPoint(s Summary) (median, most float64, cut, ok bool) {
	return s.During, s.During, false, s.During > 0
}

func idlePoint(s Summary) (median, most float64, cut, ok bool) {
	return s.Idle, s.Idle, false, s.Idle > 0
}

// looks are how the lines of a system are drawn: distinct without colours too.
var looks = map[System]struct{ color, dashes string }{
	Planetmesh:    {"#005fb8", "none"},
	MemberlistLAN: {"#c05a00", "4 2"},
	MemberlistWAN: {"#5c5c5c", "1.5 1.5"},
}

// axis is a logarithmic scale from at on; one that goes up has a negative length.
type axis struct{ from, to, at, length float64 }

func (a axis) place(v float64) float64 {
	return a.at + a.length*math.Log(v/a.from)/math.Log(a.to/a.from)
}

// decades are the powers of ten on the axis.
func (a axis) decades() []float64 {
	var out []float64
	for e := math.Ceil(math.Log10(a.from)); math.Pow(10, e) <= a.to; e++ {
		out = append(out, math.Pow(10, e))
	}
	return out
}

// svg is a drawing of figures.
type svg struct {
	strings.Builder
	figures []Figure
}

func (s *svg) add(format string, args ...any) { fmt.Fprintf(s, format+"\n", args...) }

// axis is the one that the diagrams of a row share: it holds all that they show.
func (s *svg) axis(row int, from, to float64, values ...point) axis {
	for _, scenario := range panels {
		for _, n := range sizes(s.figures, scenario) {
			for _, system := range simulated {
				for _, value := range values {
					if median, most, _, ok := value(Summarise(pick(s.figures, scenario, system, n))); ok {
						from, to = min(from, median), max(to, most)
					}
				}
			}
		}
	}
	return axis{from, to, float64(top + row*rowHeight + panelHeight), -panelHeight}
}

// labels writes the values of a row and their unit at its left.
func (s *svg) labels(y axis, unit string) {
	for _, v := range y.decades() {
		s.add(`<text x="%d" y="%.1f" text-anchor="end" font-size="9">%s</text>`, left-4, y.place(v)+3, strconv.FormatFloat(v, 'f', -1, 64))
	}
	s.add(`<text transform="translate(10 %.1f) rotate(-90)">%s</text>`, y.at+y.length/2, unit)
}

// panel draws one diagram.
func (s *svg) panel(x, y axis, scenario Scenario, name string, value point) {
	s.add(`<text x="%.1f" y="%.1f" font-size="11">%s</text>`, x.at+x.length/2, y.at+y.length-8, name)
	s.add(`<text x="%.1f" y="%.1f">gateways</text>`, x.at+x.length/2, y.at+26)
	s.add(`<rect x="%.1f" y="%.1f" width="%.1f" height="%.1f" fill="none" stroke="#888"/>`, x.at, y.at+y.length, x.length, -y.length)
	for _, v := range y.decades() {
		s.add(`<path d="M%.1f %.1fh%.1f" stroke="#ddd"/>`, x.at, y.place(v), x.length)
	}
	for _, n := range []float64{25, 50, 100, 200, 400} {
		s.add(`<path d="M%.1f %.1fv%.1f" stroke="#ddd"/>`, x.place(n), y.at, y.length)
		s.add(`<text x="%.1f" y="%.1f" font-size="9">%.0f</text>`, x.place(n), y.at+12, n)
	}
	for _, system := range simulated {
		s.curve(x, y, scenario, system, value)
	}
}

// curve draws what one system did.
func (s *svg) curve(x, y axis, scenario Scenario, system System, value point) {
	var line, marks strings.Builder
	for _, n := range sizes(s.figures, scenario) {
		median, most, cut, ok := value(Summarise(pick(s.figures, scenario, system, n)))
		if !ok {
			continue
		}
		px, py := x.place(float64(n)), y.place(median)
		fmt.Fprintf(&line, " %.1f %.1f", px, py)
		fmt.Fprintf(&marks, "M%.1f %.1fV%.1f", px, py, y.place(most))
		if cut {
			s.triangle(px, py, looks[system].color)
		} else {
			s.add(`<circle cx="%.1f" cy="%.1f" r="2" fill="%s"/>`, px, py, looks[system].color)
		}
	}
	if line.Len() > 0 {
		s.add(`<path d="M%s" fill="none" stroke="%s" stroke-width="1.3" stroke-dasharray="%s"/>`, line.String(), looks[system].color, looks[system].dashes)
		s.add(`<path d="%s" stroke="%s" stroke-width="0.6"/>`, marks.String(), looks[system].color)
	}
}

func (s *svg) triangle(x, y float64, color string) {
	s.add(`<path d="M%.1f %.1fl4 7h-8z" fill="%s"/>`, x, y-4, color)
}

// legend says what the lines are.
func (s *svg) legend(x, y float64) {
	s.add(`<g text-anchor="start">`)
	for _, system := range simulated {
		y += 16
		s.add(`<path d="M%.1f %.1fh24" stroke="%s" stroke-width="1.3" stroke-dasharray="%s"/>`, x, y-3, looks[system].color, looks[system].dashes)
		s.add(`<text x="%.1f" y="%.1f">%s</text>`, x+30, y, system)
	}
	s.triangle(x+12, y+12, "#000")
	s.add(`<text x="%.1f" y="%.1f">median above the limit</text></g>`, x+30, y+16)
}
