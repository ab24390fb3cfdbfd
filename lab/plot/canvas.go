package plot

import (
	"fmt"
	"html"
	"strings"
)

// canvas is an SVG document that is being written.
type canvas struct{ svg []byte }

func newCanvas(w, h int) *canvas {
	c := new(canvas)
	c.printf("<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 %d %d' font-family='Arial,Helvetica,sans-serif' font-size='12'>\n", w, h)
	c.printf("<rect width='100%%' height='100%%' fill='#fff'/>\n")
	return c
}

func (c *canvas) printf(format string, args ...any) { c.svg = fmt.Appendf(c.svg, format, args...) }

func (c *canvas) text(x, y float64, attributes, s string) {
	c.printf("<text x='%.1f' y='%.1f' %s>%s</text>\n", x, y, attributes, html.EscapeString(strings.Map(printable, s)))
}

func (c *canvas) end() []byte { return append(c.svg, "</svg>\n"...) }

// printable replaces the control characters, which XML does not allow.
func printable(r rune) rune { return max(r, ' ') }
