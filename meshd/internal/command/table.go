package command

import (
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// table is aligned text output. The first row is its head. With fitWidth, a row that is wider than the terminal is
// folded: the columns that do not fit continue on an indented line, and stay aligned from row to row.
type table struct {
	rows     [][]cell
	right    []bool // columns aligned to the right
	fitWidth bool   // print drops empty columns, and folds rows that are wider than the terminal
}

// foldIndent is in front of the columns that did not fit beside the others.
const foldIndent = "    "

// cell is one field of a table.
type cell struct {
	text  string
	style textfmt.Colour
}

// head sets the head; a name that begins with ">" makes a column that is
// aligned to the right.
func (t *table) head(names ...string) {
	row := make([]cell, len(names))
	t.right = make([]bool, len(names))
	for i, name := range names {
		name, t.right[i] = strings.CutPrefix(name, ">")
		row[i] = cell{name, dim}
	}
	t.rows = append(t.rows, row)
}

func (t *table) add(row ...cell) { t.rows = append(t.rows, row) }

// noValue is what a cell shows that has nothing to show.
const noValue = "–"

// text returns a cell without colour.
func text(s string) cell { return styled(s, plain) }

// styled returns a cell with a colour. It replaces control characters, because text from other machines ends up on a terminal.
func styled(s string, st textfmt.Colour) cell {
	s = printable(s)
	if s == "" {
		s = noValue
	}
	return cell{s, st}
}

// print writes t with two spaces between columns. A folded row continues on indented lines.
func (t *table) print(w io.Writer, colour bool) {
	if t.fitWidth {
		t.dropEmpty()
	}
	widths := t.widths()
	lines := [][2]int{{0, len(widths)}} // the range of columns on each line of a row
	if columns := cli.Width(w); t.fitWidth && columns > 0 {
		lines = fold(widths, columns)
	}
	hasValue := func(c cell) bool { return c.text != noValue }
	var b strings.Builder
	for _, row := range t.rows {
		for n, columns := range lines {
			from, to := columns[0], columns[1]
			isContinuation := n > 0
			if isContinuation && !slices.ContainsFunc(row[from:to], hasValue) {
				continue
			}
			b.WriteString(t.formatLine(row, widths, from, to, colour) + "\n")
		}
	}
	_, _ = io.WriteString(w, b.String()) // cli.Main reports a failed write
}

// formatLine returns the cells row[from:to], padded to the widths of their columns.
func (t *table) formatLine(row []cell, widths []int, from, to int, colour bool) string {
	var line strings.Builder
	for i := from; i < to; i++ {
		switch {
		case i > from:
			line.WriteString("  ")
		case i > 0: // the first cell of a continuation line
			line.WriteString(foldIndent)
		}
		c := row[i]
		pad := strings.Repeat(" ", widths[i]-utf8.RuneCountInString(c.text))
		shown := textfmt.Paint(colour, c.style, c.text)
		if i < len(t.right) && t.right[i] {
			line.WriteString(pad + shown)
		} else {
			line.WriteString(shown + pad)
		}
	}
	return strings.TrimRight(line.String(), " ")
}

func (t *table) widths() []int {
	var widths []int
	for _, row := range t.rows {
		for i, c := range row {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			widths[i] = max(widths[i], utf8.RuneCountInString(c.text))
		}
	}
	return widths
}

// dropEmpty removes columns without any value.
func (t *table) dropEmpty() {
	for i := len(t.rows[0]) - 1; i >= 0 && len(t.rows) > 1; i-- {
		if !slices.ContainsFunc(t.rows[1:], func(row []cell) bool { return row[i].text != noValue }) {
			t.dropColumn(i)
		}
	}
}

func (t *table) dropColumn(i int) {
	for n := range t.rows {
		t.rows[n] = slices.Delete(t.rows[n], i, i+1)
	}
	t.right = slices.Delete(t.right, i, i+1)
}

// folds drops the empty columns, and reports whether a row would then take several lines on w.
func (t *table) folds(w io.Writer) bool {
	t.dropEmpty()
	return cli.Width(w) > 0 && len(fold(t.widths(), cli.Width(w))) > 1
}

// fold distributes table columns of the given widths over as many lines as a terminal with that many columns needs.
// For each line, it returns the index of the first table column, and the index after the last.
func fold(widths []int, columns int) (lines [][2]int) {
	from, length := 0, 0
	for i, width := range widths {
		if i > from && length+2+width > columns {
			lines = append(lines, [2]int{from, i})
			from = i
			length = len(foldIndent) - 2 // the indent replaces the two spaces that are added below
		}
		if i > 0 {
			length += 2
		}
		length += width
	}
	return append(lines, [2]int{from, len(widths)})
}
