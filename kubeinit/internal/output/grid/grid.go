// Package grid draws measurements between hosts as a matrix, with one row per source host and one column per
// destination host.
package grid

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// maxHosts is the number of hosts that fit on a screen. With more hosts, the rows and columns are sites, and each cell
// shows the worst pair of hosts between two sites.
const maxHosts = 24

// Host is the label of a row and of a column. Callers list the hosts of a site together; a gap separates the sites.
type Host struct{ Name, Site string }

// Cell is what is shown of a pair.
type Cell struct {
	Text  string
	Level int     // Good, Doubtful or Bad, which Write paints green, yellow or red
	Value float64 // of two cells with the same level, the cell with the higher value is worse
}

// worseThan compares two cells by their levels, and then by their values.
func (c Cell) worseThan(other Cell) bool {
	if c.Level != other.Level {
		return c.Level > other.Level
	}
	return c.Value > other.Value
}

// The levels of cells.
const (
	Good = iota
	Doubtful
	Bad
)

// Cells without a number.
var (
	Unknown = Cell{Text: "?", Level: Doubtful}
	Nothing = Cell{Text: "X", Level: Bad} // no packet passes
)

// Legend says what the cells mean.
const Legend = "from row to column; X: unreachable; ?: unknown"

// Grid is a square matrix of measurements. A P is the measurement from one host to another, called a pair.
type Grid[P any] struct {
	rows  []Host          // the rows, which are also the columns; a row for a whole site has its name in Name, and no Site
	pairs map[[2]int][]*P // the pairs of each cell, by row and column
}

// New sorts pairs into the cells of a grid. ends returns the names of a pair's hosts. A pair is left out unless both of
// its hosts are in hosts.
func New[P any](hosts []Host, pairs []P, ends func(*P) (from, to string)) *Grid[P] {
	g := &Grid[P]{pairs: map[[2]int][]*P{}}
	rowOf := map[string]int{} // by host name
	for _, h := range hosts {
		row := h
		if len(hosts) > maxHosts {
			row = Host{Name: h.Site}
		}
		at := slices.Index(g.rows, row)
		if at < 0 {
			at = len(g.rows)
			g.rows = append(g.rows, row)
		}
		rowOf[h.Name] = at
	}
	for i := range pairs {
		p := &pairs[i]
		a, b := ends(p)
		from, fromKnown := rowOf[a]
		to, toKnown := rowOf[b]
		if fromKnown && toKnown {
			g.pairs[[2]int{from, to}] = append(g.pairs[[2]int{from, to}], p)
		}
	}
	return g
}

// Size is how many rows there are.
func (g *Grid[P]) Size() int { return len(g.rows) }

// Write draws the grid under a title. cellOf selects what is shown of a pair, and a cell with several pairs shows the
// worst. If all cells have the same measured value, Write prints a single line instead.
func (g *Grid[P]) Write(b *strings.Builder, title string, colour bool, cellOf func(*P) Cell) {
	cells := map[[2]int]Cell{}
	texts := map[string]bool{} // the different texts of the cells
	labelWidth := 0
	for _, row := range g.rows {
		labelWidth = max(labelWidth, utf8.RuneCountInString(row.Name))
	}
	cellWidth := max(1, labelWidth)
	for at, pairs := range g.pairs {
		worst := cellOf(pairs[0])
		for _, p := range pairs[1:] {
			if c := cellOf(p); c.worseThan(worst) {
				worst = c
			}
		}
		cells[at] = worst
		texts[worst.Text] = true
		cellWidth = max(cellWidth, utf8.RuneCountInString(worst.Text))
	}
	b.WriteString(textfmt.Paint(colour, textfmt.Bold, title))
	if len(texts) == 1 && !texts[Unknown.Text] && !texts[Nothing.Text] {
		for text := range texts {
			b.WriteString(": " + text + " everywhere\n\n")
		}
		return
	}
	b.WriteString("\n" + strings.Repeat(" ", labelWidth))
	g.line(b, func(column int) string {
		return textfmt.Paint(colour, textfmt.Dim, fmt.Sprintf("%*s", cellWidth, g.rows[column].Name))
	})
	for row, h := range g.rows {
		if row > 0 && h.Site != g.rows[row-1].Site {
			b.WriteString("\n")
		}
		b.WriteString(textfmt.Paint(colour, textfmt.Dim, fmt.Sprintf("%-*s", labelWidth, h.Name)))
		g.line(b, func(column int) string {
			c, measured := cells[[2]int{row, column}]
			paint := []textfmt.Colour{textfmt.Green, textfmt.Yellow, textfmt.Red}[c.Level]
			if !measured { // The cell has no pair, as is usual on the diagonal.
				c.Text = "·"
				if row == column {
					paint = textfmt.Dim
				}
			}
			return strings.Repeat(" ", cellWidth-utf8.RuneCountInString(c.Text)) + textfmt.Paint(colour, paint, c.Text)
		})
	}
	b.WriteString("\n")
}

// line writes the text of each column, with a wider gap between sites, and ends the line.
func (g *Grid[P]) line(b *strings.Builder, textOf func(column int) string) {
	for column, h := range g.rows {
		if column > 0 && h.Site != g.rows[column-1].Site {
			b.WriteString("  ")
		}
		b.WriteString(" " + textOf(column))
	}
	b.WriteString("\n")
}
