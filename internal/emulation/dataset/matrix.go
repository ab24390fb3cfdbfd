package dataset

import (
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// matrix is a table with a row for each source and a column for each destination:
//
//	rtt ms, zurich, tokyo
//	zurich,      0,   240
//	tokyo,     238,     0
//
// The names of the locations may be in a header, in a column before the values, in both, or nowhere. Unless both have
// names, row i and column i are the same location. The corner is the cell of the header above the names of the rows,
// here "rtt ms". A matrix may also be a lower triangle, whose rows end at the diagonal.
type matrix struct {
	*file
	header  row            // may be empty
	first   int            // index of the first column of values
	named   bool           // the column before the values has the names of the rows
	columns []uint16       // the location of each column; without a header, of as many columns as were seen
	rows    map[uint16]int // for each location that has a row, the index into lengths and lines
	lengths []int          // the number of values in each row, to be checked once the number of columns is known
	lines   []int          // the line number of each row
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

// matrixHeader finds the start of a matrix in the first rows of a table. It returns the row with the names of the columns,
// which is empty if there is none, and the rows of the matrix. Any rows before these are titles.
//
// The surest sign of a header is that it repeats the names of the rows below. Failing that, a row of texts above a row of
// values is the header. Failing that too, the matrix has no header, and begins at the first row of values.
func matrixHeader(head []row) (header row, rest []row) {
	for i, r := range head[:len(head)-1] {
		if namesRows(r, head[i+1:]) {
			return r, head[i+1:]
		}
		// A title may look like a header. Of several candidates, the last with the most texts wins.
		isBetter := r.count(isText) >= header.count(isText) && !r.repeats(header)
		if isBetter && mayNameColumns(r, head[i+1]) {
			header, rest = r, head[i+1:]
		}
	}
	if rest != nil {
		return header, rest
	}
	for i, r := range head {
		if beginsHeaderless(r, head[i+1:]) {
			return row{}, head[i:]
		}
	}
	return row{}, nil
}

// mayNameColumns reports whether r is a row of names without numbers, above a row of values with a fitting length.
func mayNameColumns(r, next row) bool {
	if r.count(isText) < 2 || r.hasNumber() {
		return false
	}
	nextHasValues := isValues(next) || next.hasNumber()
	enoughNames := r.count(filled) >= next.count(filled)-1 // The corner may be empty or missing.
	// The next row may be shorter if r names that row's location, as in a lower triangle.
	nextIsLongEnough := r.count(filled) <= len(next.cells) || slices.Contains(r.cells, next.cell(0))
	return nextHasValues && enoughNames && nextIsLongEnough
}

// beginsHeaderless reports whether r can be the first row of values in a table without a header.
func beginsHeaderless(r row, below []row) bool {
	if len(r.cells) == 1 && r.cell(0) == "0" { // the first row of a lower triangle
		return true
	}
	if len(r.cells) < 2 || !r.hasNumber() {
		return false
	}
	// A title such as "Year,2020" is followed by a row of another length, or is padded with empty cells.
	isKeyAndValue := r.count(filled) == 2 && isText(r.cell(0))
	if isKeyAndValue && len(below) >= 2 {
		if below[0].count(filled) > 3 || isNumber(below[0].cell(0)) {
			return false
		}
	}
	isListRow := r.width() == 3 && isNumber(r.cell(2))
	return isValues(r) || r.count(isNumber) > 1 || isListRow
}

// namesRows reports whether r is a header whose cells after the corner repeat the first cells of the rows below.
// This test also finds a header whose names are numbers.
func namesRows(r row, below []row) bool {
	n := min(r.width()-1, len(below))
	counted := true // the names are 0, 1, 2 or 1, 2, 3
	for i := range n {
		if !filled(r.cell(i+1)) || r.cell(i+1) != below[i].cell(0) {
			return false
		}
		counted = counted && (r.cell(i+1) == strconv.Itoa(i) || r.cell(i+1) == strconv.Itoa(i+1))
	}
	if n < 2 {
		return false
	}
	// The first row of a symmetric matrix without names also repeats the first column, but is no header. The first cell
	// tells them apart. In a header, that cell is the corner, which is a text or empty. In a matrix without names, that
	// cell is on the diagonal: it is no text, and is empty only if the rest of the diagonal is empty too.
	if r.cell(0) != "" {
		return isText(r.cell(0))
	}
	diagonalIsFilled := filled(below[0].cell(1))
	return counted || diagonalIsFilled || isText(r.cell(1))
}

// newMatrix returns the matrix with this header, which may be empty. The first rows of values, data, show whether the
// rows have names, and in which column the values begin.
func (f *file) newMatrix(header row, data []row) (*matrix, error) {
	m := &matrix{file: f, header: header, rows: make(map[uint16]int)}
	indent := maxColumns // the number of empty columns on the left
	for _, r := range data {
		indent = min(indent, slices.IndexFunc(r.cells, filled))
	}
	texts := 0 // the rows that begin with a text
	for _, r := range data {
		if isText(r.cell(indent)) {
			texts++
		}
	}
	switch {
	case texts > 0 && 2*texts >= len(data): // At least half of the rows begin with a name.
		m.named = true
		m.first = indent + 1
	case header.cells != nil && (header.cell(0) == "" || header.hasNumber()): // The names of the rows are numbers.
		m.named = true
		m.first = 1
	}
	// The rest of the header after the corner names the columns. The corner may give the unit.
	names := header.cells[:header.width()]
	corner := ""
	isRow := func(name string) bool {
		return slices.ContainsFunc(data, func(r row) bool { return keyOf(r.cell(indent)) == keyOf(name) })
	}
	if m.named && len(names) > m.first {
		// R and tables that are aligned with spaces have no cell for the corner. Their header begins with a location.
		names = names[m.first-1:]
		if hasCorner := names[0] == "" || !isRow(names[0]); hasCorner {
			corner = names[0]
			names = names[1:]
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

// column returns the location of a column. Without a header, the key of that location is the column's number, from 1.
func (m *matrix) column(i int) (uint16, error) {
	for len(m.columns) <= i {
		number := strconv.Itoa(len(m.columns) + 1)
		column, err := m.locate(number)
		if err != nil {
			return 0, err
		}
		if l := &m.locations[column]; l.name == number { // The location has no name yet.
			l.name = "site" + number
		}
		m.columns = append(m.columns, column)
	}
	return m.columns[i], nil
}

// isProse reports whether a row is a title or a footnote: it has text and no number, and is not the row of a location.
func (m *matrix) isProse(r row) bool {
	if r.hasNumber() || r.count(isText) == 0 {
		return false
	}
	if !m.named {
		return true
	}
	if _, known := m.byKey[keyOf(r.cell(m.first-1))]; known {
		return false
	}
	if m.header.cells != nil || !isValues(r) {
		return true
	}
	// Without a header, an unknown name with only placeholders is a location without measurements, until the matrix is square.
	return m.counts.values > 0 && len(m.rows) >= len(m.columns)
}

// add records the values of a row. It skips prose and repetitions of the header.
func (m *matrix) add(r row) error {
	if r.repeats(m.header) {
		return nil
	}
	if m.isProse(r) {
		m.skip(r.line)
		return nil
	}
	tooManyValues := r.width()-m.first > len(m.columns)
	tooManyRows := !m.named && len(m.rows) == len(m.columns)
	if m.header.cells != nil && (tooManyValues || tooManyRows) {
		return atLine(r.line, "more values than the %d names in line %d: want a name for each; quote a number that contains the separator", len(m.columns), m.header.line)
	}
	from, err := m.source(r)
	if err != nil {
		return lineError{r.line, err}
	}
	m.rows[from] = len(m.lengths)
	m.lengths = append(m.lengths, len(r.cells)-m.first)
	m.lines = append(m.lines, r.line)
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

// source returns the location of the next row: by its name if rows and columns have names, and otherwise by its position.
func (m *matrix) source(r row) (from uint16, err error) {
	switch {
	case m.named && m.header.cells != nil:
		from, err = m.locate(r.cell(m.first - 1))
	case len(m.rows) == maxColumns:
		err = fmt.Errorf("more than %d rows: want a square matrix, or a first line such as from,to,rtt", maxColumns)
	default:
		from, err = m.column(len(m.rows))
		if err == nil && m.named {
			err = m.rename(from, r.cell(m.first-1))
		}
	}
	if i, twice := m.rows[from]; twice && err == nil {
		err = fmt.Errorf("location %.40q has a row in line %d already: want one, or a first line such as from,to,rtt", m.locations[from].name, m.lines[i])
	}
	return from, err
}

// rename is for a matrix with names for its rows but no header. Its locations are first known only by their column
// numbers (see column), and rename gives such a location the name of its row. Other files must have that name at the
// same position.
func (m *matrix) rename(numbered uint16, name string) error {
	l := &m.locations[numbered]
	other, taken := m.byKey[keyOf(name)]
	takenByOther := taken && other != numbered
	namedOtherwise := l.name != "site"+l.key && keyOf(l.name) != keyOf(name) // by an earlier file or table
	if name == "" || takenByOther || namedOtherwise {
		return fmt.Errorf("row %s has the name %.40q: want a name of its own, and the same in all files, or a first line with the names of the columns", l.key, name)
	}
	l.name = name
	m.byKey[keyOf(name)] = numbered
	return nil
}

// end checks the shape of the whole matrix. The matrix must be square unless both rows and columns have names, and no row
// may be too short. end also records in file.sides which locations have a row or a column, for compareSides.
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
	position := make(map[uint16]int) // the column of each location, from 1
	for i, column := range m.columns {
		position[column] = i + 1
		m.sides[column] |= asColumn
	}
	short := len(m.lengths) // the index of the first row that is too short, if there is such a row
	for from, i := range m.rows {
		m.sides[from] |= asRow
		// The rows of a lower triangle end at or before the diagonal. In any other short row, values may have moved to the left.
		n, diagonal := m.lengths[i], position[from]
		endsAtDiagonal := n == diagonal || n == diagonal-1
		if n > 0 && n < len(m.columns) && !endsAtDiagonal {
			short = min(short, i)
		}
	}
	if short < len(m.lengths) {
		return atLine(m.lines[short], "%d values: want %d, with an empty cell or - for no measurement", m.lengths[short], len(m.columns))
	}
	return nil
}

// compareSides looks for locations that have only a row or only a column. If all locations do, the table is no latency
// matrix, which is an error. Otherwise a remark lists them, because a name may be spelled in two ways.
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
