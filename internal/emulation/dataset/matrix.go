package dataset

import (
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// matrix is a table with a row for each source and a column for each destination.
type matrix struct {
	*file
	header  row      // may be empty
	first   int      // index of the first column of values
	named   bool     // the column before it has the names of the rows
	columns []uint16 // their locations; without a header, as many as were seen
	rows    map[uint16]int
	lengths []int // of the rows, to be checked once their number is known
	lines   []int
	scale   scale
}

// side says where in the matrices of a file a location has appeared.
type side byte

const (
	asRow side = 1 << iota
	asColumn
)

// isValues reports whether a row has nothing but values, after a name if it has one.
func isValues(r row) bool {
	rest := row{cells: r.cells[slices.IndexFunc(r.cells, filled)+1:]}
	return len(r.cells) > 1 && !slices.ContainsFunc(rest.cells, isText)
}

// matrixHeader returns the row with the names of the columns, if there is one, and the rows after it and the titles.
func matrixHeader(head []row) (header row, rest []row) {
	for i, r := range head[:len(head)-1] {
		next, texts := head[i+1], r.count(isText)
		if namesRows(r, head[i+1:]) {
			return r, head[i+1:]
		}
		if texts >= max(2, header.count(isText)) && !r.hasNumber() && !r.repeats(header) && (isValues(next) || next.hasNumber()) &&
			r.count(filled) >= next.count(filled)-1 && (r.count(filled) <= len(next.cells) || slices.Contains(r.cells, next.cell(0))) {
			header, rest = r, head[i+1:]
		}
	}
	if rest != nil {
		return header, rest
	}
	// A title such as "Year,2020" is followed by a row of another length, or is padded with empty cells.
	for i, r := range head {
		title := i+2 < len(head) && r.count(filled) == 2 && isText(r.cell(0)) && (head[i+1].count(filled) > 3 || isNumber(head[i+1].cell(0)))
		if (r.count(filled) > 1 || len(r.cells) > 1) && (isValues(r) || r.count(isNumber) > 1 || r.width() == 3 && isNumber(r.cell(2))) && r.hasNumber() && !title ||
			len(r.cells) == 1 && r.cell(0) == "0" {
			return row{}, head[i:]
		}
	}
	return row{}, nil
}

// namesRows reports whether the cells of r after its corner are the first cells of the rows below. That finds a header
// of numbers, too.
func namesRows(r row, below []row) bool {
	n := min(r.width()-1, len(below))
	counted := true // 0, 1, 2 or 1, 2, 3
	for i := range n {
		if !filled(r.cell(i+1)) || r.cell(i+1) != below[i].cell(0) {
			return false
		}
		counted = counted && (r.cell(i+1) == strconv.Itoa(i) || r.cell(i+1) == strconv.Itoa(i+1))
	}
	// A symmetric matrix without names passes as well. Its corner is on the diagonal, and looks like the rest of it.
	return n >= 2 && (isText(r.cell(0)) || r.cell(0) == "" && (counted || filled(below[0].cell(1)) || isText(r.cell(1))))
}

func (f *file) newMatrix(header row, data []row) (*matrix, error) {
	m := &matrix{file: f, header: header, rows: make(map[uint16]int)}
	indent, texts := maxColumns, 0
	for _, r := range data {
		indent = min(indent, slices.IndexFunc(r.cells, filled))
	}
	for _, r := range data {
		if isText(r.cell(indent)) {
			texts++
		}
	}
	if m.named = texts > 0 && 2*texts >= len(data); m.named {
		m.first = indent + 1
	} else if m.named = header.cells != nil && (header.cell(0) == "" || header.hasNumber()); m.named {
		m.first = 1
	}
	names, corner := header.cells[:header.width()], ""
	isRow := func(name string) bool {
		return slices.ContainsFunc(data, func(r row) bool { return keyOf(r.cell(indent)) == keyOf(name) })
	}
	if m.named && len(names) > m.first {
		// R and tables that are aligned with spaces have no cell for the corner.
		if corner, names = names[m.first-1], names[m.first-1:]; corner == "" || !isRow(corner) {
			names = names[1:]
		} else {
			corner = ""
		}
	}
	for i, name := range names {
		column, err := f.locate(name)
		if err == nil && slices.Contains(m.columns, column) {
			err = fmt.Errorf("location %.40q has two columns: want one", name)
		}
		if err != nil {
			return nil, atLine(header.line, "name %d of the header: %w", i+1, err)
		}
		m.columns = append(m.columns, column)
	}
	m.scale = f.scaleOf("matrix", corner, 0)
	return m, nil
}

// column returns the location of a column. Without a header, that is its number from 1.
func (m *matrix) column(i int) (uint16, error) {
	for len(m.columns) <= i {
		number := strconv.Itoa(len(m.columns) + 1)
		column, err := m.locate(number)
		if err != nil {
			return 0, err
		}
		if l := &m.locations[column]; l.name == number {
			l.name = "site" + number
		}
		m.columns = append(m.columns, column)
	}
	return m.columns[i], nil
}

func (m *matrix) add(r row) error {
	if r.repeats(m.header) {
		return nil
	}
	if _, known := m.byKey[keyOf(r.cell(max(m.first-1, 0)))]; !r.hasNumber() && !(m.named && known) && r.count(isText) > 0 &&
		(m.header.cells != nil || !m.named || !isValues(r) || m.counts.values > 0 && len(m.rows) >= len(m.columns)) {
		m.skip(r.line)
		return nil
	}
	if m.header.cells != nil && (r.width()-m.first > len(m.columns) || !m.named && len(m.rows) == len(m.columns)) {
		return atLine(r.line, "more values than the %d names in line %d: want a name for each; quote a number that contains the separator", len(m.columns), m.header.line)
	}
	from, err := m.source(r)
	if err != nil {
		return lineError{r.line, err}
	}
	m.rows[from] = len(m.lengths)
	m.lengths, m.lines = append(m.lengths, len(r.cells)-m.first), append(m.lines, r.line)
	for i := m.first; i < r.width(); i++ {
		v, ok := parseValue(r.cells[i])
		if !ok {
			return notATime(r, i)
		}
		to, err := m.column(i - m.first)
		if err != nil {
			return lineError{r.line, err}
		}
		if err := m.file.add(r.line, from, to, v, m.scale, 0); err != nil {
			return err
		}
	}
	return nil
}

// source returns the location of the next row.
func (m *matrix) source(r row) (from uint16, err error) {
	switch {
	case m.named && m.header.cells != nil:
		from, err = m.locate(r.cell(m.first - 1))
	case len(m.rows) == maxColumns:
		err = fmt.Errorf("more than %d rows: want a square matrix, or a first line such as from,to,rtt", maxColumns)
	default:
		if from, err = m.column(len(m.rows)); err == nil && m.named {
			err = m.rename(from, r.cell(m.first-1))
		}
	}
	if i, twice := m.rows[from]; twice && err == nil {
		err = fmt.Errorf("location %.40q has a row in line %d already: want one, or a first line such as from,to,rtt", m.locations[from].name, m.lines[i])
	}
	return from, err
}

// rename gives a numbered location the name of its row. Other files must have that name at the same position.
func (m *matrix) rename(numbered uint16, name string) error {
	l := &m.locations[numbered]
	if other, taken := m.byKey[keyOf(name)]; name == "" || taken && other != numbered || l.name != "site"+l.key && keyOf(l.name) != keyOf(name) {
		return fmt.Errorf("row %s has the name %.40q: want a name of its own, and the same in all files, or a first line with the names of the columns", l.key, name)
	}
	l.name, m.byKey[keyOf(name)] = name, numbered
	return nil
}

func (m *matrix) end() error {
	if len(m.rows) == 0 {
		return nil
	}
	last := m.lines[len(m.lines)-1]
	if bothNamed := m.named && m.header.cells != nil; !bothNamed && len(m.rows) != len(m.columns) {
		return atLine(last, "%d rows and %d columns: want a square matrix, or a first line such as from,to,rtt", len(m.rows), len(m.columns))
	}
	if m.sides == nil {
		m.sides = make(map[uint16]side)
	}
	position := make(map[uint16]int)
	for i, column := range m.columns {
		position[column] = i + 1
		m.sides[column] |= asColumn
	}
	short := len(m.lengths)
	for from, i := range m.rows {
		m.sides[from] |= asRow
		// The rows of a lower triangle end at the diagonal. In any other short row, values may have moved to the left.
		if n, diagonal := m.lengths[i], position[from]; n < len(m.columns) && n > 0 && (diagonal == 0 || n != diagonal && n != diagonal-1) {
			short = min(short, i)
		}
	}
	if short < len(m.lengths) {
		return atLine(m.lines[short], "%d values: want %d, with an empty cell or - for no measurement", m.lengths[short], len(m.columns))
	}
	return nil
}

// compareSides finds tables that are no latency matrix, and names that are spelled in two ways.
func (f *file) compareSides() error {
	var single []string
	for i, l := range f.locations {
		if s := f.sides[uint16(i)]; s == asRow || s == asColumn {
			single = append(single, strconv.Quote(l.name))
		}
	}
	if len(single) > 0 && len(single) == len(f.sides) {
		return errors.New("no location has both a row and a column: want a matrix with the same names on both sides, or a first line such as from,to,rtt")
	} else if len(single) > 0 {
		f.remark("only a row or only a column: " + textfmt.List(single, mostListed))
	}
	return nil
}
