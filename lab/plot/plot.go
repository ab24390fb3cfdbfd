// Package plot draws the results of benchmarks and simulations as SVG.
package plot

import (
	"fmt"
	"math"
	"os"
	"strings"
)

// Plot is a line chart whose axes include zero.
type Plot struct {
	Title, X, Y string
	Lines       []Line
}

// Tick is a label on an axis.
type Tick struct {
	At    float64
	Label string
}

// Line is one data series.
type Line struct {
	Name   string // empty: not in the legend
	Colour int    // lines with the same number belong together
	Dashed bool
	Points [][2]float64
	Ranges [][2]float64 // none, or the least and the greatest y of each point
}

// colours is the palette of Okabe and Ito, which suits colour-blind readers.
var colours = []string{"#0072b2", "#d55e00", "#009e73", "#cc79a7", "#000", "#e69f00", "#56b4e9"}

const (
	left, top, width, height = 70, 36, 440, 260
	letter                   = 7 // the approximate width of a letter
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
	c := newCanvas(p.size())
	p.draw(c)
	return c.end()
}

func (p Plot) size() (w, h int) {
	legend := 0
	for _, l := range p.Lines {
		legend = max(legend, letter*len(l.Name))
	}
	return left + width + 50 + legend, top + max(height+44, 18*len(p.Lines))
}

func (p Plot) draw(c *canvas) {
	const middle = "text-anchor='middle'"
	c.text(left, 20, "font-weight='bold'", p.Title)
	c.text(left+width/2, top+height+36, middle, p.X)
	c.text(-top-height/2, 16, middle+" transform='rotate(-90)'", p.Y)
	xTicks, yTicks := p.axis(0), p.axis(1)
	x := func(v float64) float64 { return left + share(xTicks, v)*width }
	y := func(v float64) float64 { return top + height - share(yTicks, v)*height }
	free := 0.0 // where the last label ends
	for _, t := range xTicks {
		if half := float64(letter*len(t.Label)) / 2; x(t.At)-half > free || free == 0 {
			c.printf("<path d='M%.1f %dv%d' stroke='#ddd'/>\n", x(t.At), top, height)
			c.text(x(t.At), top+height+16, middle, t.Label)
			free = x(t.At) + half + 2
		}
	}
	for _, t := range yTicks {
		c.printf("<path d='M%d %.1fh%d' stroke='#ddd'/>\n", left, y(t.At), width)
		c.text(left-6, y(t.At)+4, "text-anchor='end'", t.Label)
	}
	for i, l := range p.Lines {
		dashes, points := "none", []string(nil)
		if l.Dashed {
			dashes = "5 4"
		}
		c.printf("<g fill='none' stroke='%s' stroke-width='1.5'>\n", colours[l.Colour%len(colours)])
		for k, point := range l.Points {
			points = append(points, fmt.Sprintf("%.1f,%.1f", x(point[0]), y(point[1])))
			c.printf("<circle cx='%.1f' cy='%.1f' r='2'/>\n", x(point[0]), y(point[1]))
			if k < len(l.Ranges) && l.Ranges[k][0] < l.Ranges[k][1] {
				c.printf("<path d='M%.1f %.1fh8m-4 0V%.1fm-4 0h8'/>\n", x(point[0])-4, y(l.Ranges[k][0]), y(l.Ranges[k][1]))
			}
		}
		c.printf("<polyline points='%s' stroke-dasharray='%s'/>", strings.Join(points, " "), dashes)
		if l.Name != "" {
			c.printf("<path d='M%d %dh24' stroke-dasharray='%s'/>", left+width+16, top+6+18*i, dashes)
		}
		c.printf("</g>\n")
		c.text(left+width+46, float64(top+10+18*i), "", l.Name)
	}
}

// share is the position of a value between the first and the last tick, from 0 to 1.
func share(ticks []Tick, v float64) float64 {
	first, last := ticks[0].At, ticks[len(ticks)-1].At
	if first == last {
		return 0.5
	}
	return (v - first) / (last - first)
}

// Save writes the file.
func (p Plot) Save(name string) error { return os.WriteFile(name, p.SVG(), 0o644) }
