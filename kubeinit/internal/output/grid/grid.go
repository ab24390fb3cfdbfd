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

// maxHosts is how many fit on a screen. Of more, their sites are shown, each cell
// being the worst of its pairs.
const maxHosts = 24

// Host is a row and a column. Hosts of one site stand together.
type Host struct{ Name, Site string }

// Cell is what is shown of a pair.
type Cell struct {
	Text  string
	Level int     // Good, Doubtful or Bad
	Value float64 // of two cells with the same level, the one with more is worse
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
	Nothing = Cell{Text: "X", Level: Bad} // passes
)

// Legend says what the cells mean.
const Legend = "from row to column; X: unreachable; ?: unknown"

// Grid has pairs of type P in its cells.
type Grid[P any] struct {
	rows  []Host // a site has no further one: it stands by itself
	pairs map[[2]int][]*P
}

// New puts pairs into their places. ends are the names of a pair's hosts.
func New[P any](hosts []Host, pairs []P, ends func(*P) (from, to string)) *Grid[P] {
	g := &Grid[P]{pairs: map[[2]int][]*P{}}
	place := map[string]int{}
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
		place[h.Name] = at
	}
	for i := range pairs {
		p := &pairs[i]
		a, b := ends(p)
		from, known := place[a]
		if to, too := place[b]; known && too {
			g.pairs[[2]int{from, to}] = append(g.pairs[[2]int{from, to}], p)
		}
	}
	return g
}

// Size is how many rows there are.
func (g *Grid[P]) Size() int { return len(g.rows) }

// Write draws one grid, or a line if all its cells are the same.
func (g *Grid[P]) Write(b *strings.Builder, title string, colour bool, of func(*P) Cell) {
	cells := map[[2]int]Cell{}
	seen := map[string]bool{}
	width, left := 1, 0
	for _, row := range g.rows {
		left = max(left, utf8.RuneCountInString(row.Name))
	}
	width = max(width, left)
	for at, pairs := range g.pairs {
		worst := of(pairs[0])
		for _, p := range pairs[1:] {
			if c := of(p); c.Level > worst.Level || c.Level == worst.Level && c.Value > worst.Value {
				worst = c
			}
		}
		cells[at], seen[worst.Text] = worst, true
		width = max(width, utf8.RuneCountInString(worst.Text))
	}
	b.WriteString(textfmt.Paint(colour, textfmt.Bold, title))
	if len(seen) == 1 && !seen[Unknown.Text] && !seen[Nothing.Text] {
		for text := range seen {
			b.WriteString(": " + text + " everywhere\n\n")
		}
		return
	}
	b.WriteString("\n" + strings.Repeat(" ", left))
	g.line(b, func(column int) string {
		return textfmt.Paint(colour, textfmt.Dim, fmt.Sprintf("%*s", width, g.rows[column].Name))
	})
	for row, h := range g.rows {
		if row > 0 && h.Site != g.rows[row-1].Site {
			b.WriteString("\n")
		}
		b.WriteString(textfmt.Paint(colour, textfmt.Dim, fmt.Sprintf("%-*s", left, h.Name)))
		g.line(b, func(column int) string {
			c, measured := cells[[2]int{row, column}]
			paint := []textfmt.Colour{textfmt.Green, textfmt.Yellow, textfmt.Red}[c.Level]
			if !measured {
				c.Text = "·"
				if row == column {
					paint = textfmt.Dim
				}
			}
			return strings.Repeat(" ", width-utf8.RuneCountInString(c.Text)) + textfmt.Paint(colour, paint, c.Text)
		})
	}
	b.WriteString("\n")
}

// line writes the columns of a line.
func (g *Grid[P]) line(b *strings.Builder, of func(column int) string) {
	for column, h := range g.rows {
		if column > 0 && h.Site != g.rows[column-1].Site {
			b.WriteString("  ")
		}
		b.WriteString(" " + of(column))
	}
	b.WriteString("\n")
}
