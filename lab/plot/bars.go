package plot

import (
	"cmp"
	"fmt"
)

// Bars is a row of horizontal bar charts that share their labels.
type Bars struct {
	Labels    []string
	Highlight string // the label whose bars are coloured
	Charts    []BarChart
}

// BarChart has one bar for each label.
type BarChart struct {
	Title string
	Bars  []Bar
}

// Bar is a value with the range of its samples.
type Bar struct{ Value, Min, Max float64 }

// SVG returns the picture.
func (b Bars) SVG() []byte {
	const labels, length, row, head, gap = 100, 200, 18, 26, 40
	c := newCanvas(labels+len(b.Charts)*(length+gap), head+row*len(b.Labels)+8)
	for i, label := range b.Labels {
		c.text(labels-6, float64(head+i*row+12), "text-anchor='end'", label)
	}
	for column, chart := range b.Charts {
		x, most := float64(labels+column*(length+gap)), 0.0
		for _, bar := range chart.Bars {
			most = max(most, bar.Max)
		}
		scale := length / cmp.Or(most, 1)
		c.text(x, 14, "font-weight='bold'", chart.Title)
		for i, bar := range chart.Bars {
			y, colour := float64(head+i*row), "#8a8a8a"
			if b.Labels[i] == b.Highlight {
				colour = colours[0]
			}
			c.printf("<rect x='%.1f' y='%.1f' width='%.1f' height='12' fill='%s'/>\n", x, y+2, bar.Value*scale, colour)
			c.printf("<path d='M%.1f %.1fH%.1f' stroke='#222'/>\n", x+bar.Min*scale, y+8, x+bar.Max*scale)
			c.text(x+bar.Max*scale+3, y+12, "", fmt.Sprintf("%.3g", bar.Value))
		}
	}
	return c.end()
}
