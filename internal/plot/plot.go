// Package plot draws the results of experiments as SVG.
package plot

import (
	"bytes"
	"cmp"
	"fmt"
	"html"
	"math"
	"os"
	"slices"
	"strings"
)

// Plot is lines between two axes that include zero.
type Plot struct {
	Title, X, Y string
	Ticks       []Tick // on the x axis; none: round numbers
	Lines       []Line
}

// Tick is a label on an axis.
type Tick struct {
	At    float64
	Label string
}

// Line leads through points.
type Line struct {
	Name   string // empty: not in the legend
	Colour int    // lines with the same number belong together
	Dashed bool
	Points [][2]float64
	Ranges [][2]float64 // none, or the least and the greatest y of each point
}

// colours are of Okabe and Ito: the colour-blind tell them apart.
var colours = []string{"#0072b2", "#d55e00", "#009e73", "#cc79a7", "#000", "#e69f00", "#56b4e9"}

const (
	left, top, width, height = 70, 36, 440, 260
	letter                   = 7 // the width of one, about
)

// axis returns round ticks that include zero and all points.
func (p Plot) axis(which int) (ticks []Tick) {
	var least, most float64
	for _, l := range p.Lines {
		for _, point := range l.Points {
			least, most = min(least, point[which]), max(most, point[which])
		}
		for _, r := range l.Ranges[:which*len(l.Ranges)] {
			least, most = min(least, r[0]), max(most, r[1])
		}
	}
	if most-least < 1e-100 {
		most = 1
	}
	step := math.Pow(10, math.Floor(math.Log10((most-least)/1.5)))
	if n := (most - least) / step; n > 10 {
		step *= 2
	} else if n < 3 {
		step /= 2
	}
	for i := math.Floor(least / step); i <= math.Ceil(most/step); i++ {
		ticks = append(ticks, Tick{i * step, fmt.Sprintf("%.6g", i*step)})
	}
	return ticks
}

// SVG returns the picture.
func (p Plot) SVG() []byte {
	var b bytes.Buffer
	text := func(x, y float64, attributes, s string) {
		fmt.Fprintf(&b, "<text x='%.1f' y='%.1f' %s>%s</text>\n", x, y, attributes, html.EscapeString(strings.Map(printable, s)))
	}
	const middle = "text-anchor='middle'"
	legend := 0
	for _, l := range p.Lines {
		legend = max(legend, letter*len(l.Name))
	}
	fmt.Fprintf(&b, "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 %d %d' font-family='Arial,Helvetica,sans-serif' font-size='12'>\n",
		left+width+50+legend, top+max(height+44, 18*len(p.Lines)))
	b.WriteString("<rect width='100%' height='100%' fill='#fff'/>\n")
	text(left, 20, "font-weight='bold'", p.Title)
	text(left+width/2, top+height+36, middle, p.X)
	text(-top-height/2, 16, middle+" transform='rotate(-90)'", p.Y)
	xTicks, yTicks, margin := p.axis(0), p.axis(1), 0.0
	if len(p.Ticks) > 0 {
		xTicks, margin = slices.SortedFunc(slices.Values(p.Ticks), func(a, b Tick) int { return cmp.Compare(a.At, b.At) }), 30
	}
	x := func(v float64) float64 { return left + margin + share(xTicks, v)*(width-2*margin) }
	y := func(v float64) float64 { return top + height - share(yTicks, v)*height }
	free := 0.0 // where the last label ends
	for _, t := range xTicks {
		if half := float64(letter*len(t.Label)) / 2; x(t.At)-half > free || free == 0 {
			fmt.Fprintf(&b, "<path d='M%.1f %dv%d' stroke='#ddd'/>\n", x(t.At), top, height)
			text(x(t.At), top+height+16, middle, t.Label)
			free = x(t.At) + half + 2
		}
	}
	for _, t := range yTicks {
		fmt.Fprintf(&b, "<path d='M%d %.1fh%d' stroke='#ddd'/>\n", left, y(t.At), width)
		text(left-6, y(t.At)+4, "text-anchor='end'", t.Label)
	}
	for i, l := range p.Lines {
		dashes, points := "none", []string(nil)
		if l.Dashed {
			dashes = "5 4"
		}
		fmt.Fprintf(&b, "<g fill='none' stroke='%s' stroke-width='1.5'>\n", colours[l.Colour%len(colours)])
		for k, point := range l.Points {
			points = append(points, fmt.Sprintf("%.1f,%.1f", x(point[0]), y(point[1])))
			fmt.Fprintf(&b, "<circle cx='%.1f' cy='%.1f' r='2'/>\n", x(point[0]), y(point[1]))
			if k < len(l.Ranges) && l.Ranges[k][0] < l.Ranges[k][1] {
				fmt.Fprintf(&b, "<path d='M%.1f %.1fh8m-4 0V%.1fm-4 0h8'/>\n", x(point[0])-4, y(l.Ranges[k][0]), y(l.Ranges[k][1]))
			}
		}
		fmt.Fprintf(&b, "<polyline points='%s' stroke-dasharray='%s'/>", strings.Join(points, " "), dashes)
		if l.Name != "" {
			fmt.Fprintf(&b, "<path d='M%d %dh24' stroke-dasharray='%s'/>", left+width+16, top+6+18*i, dashes)
		}
		b.WriteString("</g>\n")
		text(left+width+46, float64(top+10+18*i), "", l.Name)
	}
	return append(b.Bytes(), "</svg>\n"...)
}

// share is the position of a value between the first and the last tick, from 0 to 1.
func share(ticks []Tick, v float64) float64 {
	first, last := ticks[0].At, ticks[len(ticks)-1].At
	if first == last {
		return 0.5
	}
	return (v - first) / (last - first)
}

// printable replaces the control characters, which XML does not allow.
func printable(r rune) rune { return max(r, ' ') }

// Save writes the file.
func (p Plot) Save(name string) error { return os.WriteFile(name, p.SVG(), 0o644) }
