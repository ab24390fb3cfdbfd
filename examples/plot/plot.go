// Package plot draws the results of experiments as SVG.
package plot

import (
	"fmt"
	"html"
	"math"
	"os"
	"strings"
)

// Plot is lines between two axes that begin at zero.
type Plot struct {
	Title, X, Y string
	Lines       []Line
}

// Line leads through points.
type Line struct {
	Name   string
	Colour int // lines with the same number belong together
	Dashed bool
	Points [][2]float64
}

// colours are of Okabe and Ito: the colour-blind tell them apart.
var colours = []string{"#0072b2", "#d55e00", "#009e73", "#cc79a7", "#000"}

const left, top, width, height = 60, 36, 440, 260

// axis returns a round step and a multiple of it that all points lie below.
func (p Plot) axis(which int) (step, end float64) {
	most := 1e-9
	for _, l := range p.Lines {
		for _, point := range l.Points {
			most = max(most, point[which])
		}
	}
	step = math.Pow(10, math.Floor(math.Log10(most/1.5)))
	if most/step > 10 {
		step *= 2
	}
	return step, math.Ceil(most/step) * step
}

// Save writes the file.
func (p Plot) Save(name string) error {
	var b strings.Builder
	text := func(x, y float64, attributes, s string) {
		fmt.Fprintf(&b, "<text x='%.1f' y='%.1f' %s>%s</text>\n", x, y, attributes, html.EscapeString(s))
	}
	const middle = "text-anchor='middle'"
	b.WriteString("<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 700 340' font-family='Arial,Helvetica,sans-serif' font-size='12'>\n")
	b.WriteString("<rect width='100%' height='100%' fill='#fff'/>\n")
	text(left, 20, "font-weight='bold'", p.Title)
	text(left+width/2, top+height+36, middle, p.X)
	text(-top-height/2, 16, middle+" transform='rotate(-90)'", p.Y)
	xStep, xEnd := p.axis(0)
	yStep, yEnd := p.axis(1)
	x, y := func(v float64) float64 { return left + v/xEnd*width }, func(v float64) float64 { return top + height - v/yEnd*height }
	for v := 0.0; v < xEnd+xStep/2; v += xStep {
		fmt.Fprintf(&b, "<path d='M%.1f %dv%d' stroke='#ddd'/>\n", x(v), top, height)
		text(x(v), top+height+16, middle, fmt.Sprintf("%.6g", v))
	}
	for v := 0.0; v < yEnd+yStep/2; v += yStep {
		fmt.Fprintf(&b, "<path d='M%d %.1fh%d' stroke='#ddd'/>\n", left, y(v), width)
		text(left-6, y(v)+4, "text-anchor='end'", fmt.Sprintf("%.6g", v))
	}
	for i, l := range p.Lines {
		colour, dashes, points := colours[l.Colour%len(colours)], "none", []string(nil)
		if l.Dashed {
			dashes = "5 4"
		}
		for _, point := range l.Points {
			points = append(points, fmt.Sprintf("%.1f,%.1f", x(point[0]), y(point[1])))
			fmt.Fprintf(&b, "<circle cx='%.1f' cy='%.1f' r='2.5' fill='%s'/>\n", x(point[0]), y(point[1]), colour)
		}
		fmt.Fprintf(&b, "<g fill='none' stroke='%s' stroke-width='1.5' stroke-dasharray='%s'><polyline points='%s'/><path d='M%d %dh24'/></g>\n",
			colour, dashes, strings.Join(points, " "), left+width+16, top+6+18*i)
		text(left+width+46, float64(top+10+18*i), "", l.Name)
	}
	return os.WriteFile(name, []byte(b.String()+"</svg>\n"), 0o644)
}
