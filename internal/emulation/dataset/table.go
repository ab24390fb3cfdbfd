package dataset

import (
	"regexp"
	"slices"
	"strings"
)

// Published tables follow no standard, so the reader guesses their form from the first lines. It first finds the separator
// of the cells. It then buffers headRows rows, and decides from them where the titles end, which row is the header, and
// whether the table is a list (one measurement in each row) or a matrix. All further rows are streamed.

const (
	headRows   = 64   // the number of rows from which the layout of a table is detected
	maxColumns = 8192 // the most cells in a row
	markdown   = 'M'  // stands for the separator '|' in a Markdown page, which may have prose between its tables
)

// row is a line of a table. Its cells are unquoted and trimmed.
type row struct {
	line  int
	cells []string
}

// cell returns the cell in column i, and "" beyond the end of the row.
func (r row) cell(i int) string {
	if i < len(r.cells) {
		return r.cells[i]
	}
	return ""
}

// width returns the number of cells, without the empty cells at the end.
func (r row) width() int {
	n := len(r.cells)
	for n > 0 && r.cells[n-1] == "" {
		n--
	}
	return n
}

func (r row) count(is func(cell string) bool) (n int) {
	for _, cell := range r.cells {
		if is(cell) {
			n++
		}
	}
	return n
}

func (r row) hasNumber() bool { return slices.ContainsFunc(r.cells, isNumber) }

// repeats reports whether r has the same cells as header, as in a file that repeats its header between the rows.
func (r row) repeats(header row) bool {
	return slices.Equal(r.cells[:r.width()], header.cells[:header.width()])
}

func filled(cell string) bool { return cell != "" }

// markdownRule matches the line below the header of a Markdown table, such as |---|:-:|.
var markdownRule = regexp.MustCompile(`^\s*(\|\s*)?:?(?:-+:?\s*\|\s*:?)*-{2,}:?(?:\s*\|\s*:?-+:?)*\s*\|?\s*$|^\|(?::?-+:?\|)+\s*$`)

func isMarkdownRule(line string) bool {
	return strings.Contains(line, "|") && markdownRule.MatchString(line)
}

// isComment reports whether a line begins with #. The placeholder #N/A of spreadsheets is no comment.
func isComment(line string) bool {
	return strings.HasPrefix(line, "#") && !strings.HasPrefix(line, "#N/A")
}

// separatorOf guesses the separator of cells from the first lines. A separator fits a line if it splits the line into
// several cells, one of which is a number. A tab, a semicolon or a bar wins if it fits more than half as many lines as the
// best separator. Commas come last, because they also occur in numbers. The result ' ' stands for any amount of space.
func separatorOf(head []string) byte {
	if slices.ContainsFunc(head, isMarkdownRule) {
		return markdown
	}
	head = slices.DeleteFunc(slices.Clone(head), func(line string) bool { return strings.TrimSpace(line) == "" || isComment(line) })
	fitting := make(map[byte]int) // for each separator, the lines that it splits into several cells with a number
	most := 0
	for _, separator := range []byte("\t;| ,") {
		for _, line := range head[:min(len(head), headRows)] {
			r := row{cells: split(line, separator)}
			// Spaces also split a CSV line such as "New York,Tokyo, 170", but leave commas in its texts.
			splitsCSV := separator == ' ' && slices.ContainsFunc(r.cells, func(cell string) bool { return strings.Contains(cell, ",") && isText(cell) })
			if len(r.cells) > 1 && r.hasNumber() && !splitsCSV {
				fitting[separator]++
			}
		}
		most = max(most, fitting[separator])
	}
	for _, separator := range []byte("\t;|") {
		if 2*fitting[separator] > most {
			return separator
		}
	}
	if fitting[' '] > 0 && fitting[' '] >= fitting[','] {
		return ' '
	}
	return ','
}

// split returns the cells of a line, at most one more than maxColumns. Quotes are those of RFC 4180, within a line.
// encoding/csv knows neither runs of spaces nor the outer bars of Markdown, and a stray quote in a title would make it
// read on to the end of the file.
func split(line string, separator byte) (cells []string) {
	padding, separators := " \t\r", string(separator)
	switch separator {
	case '\t':
		padding = " \r"
	case ' ':
		line = strings.Trim(line, padding)
		separators = " \t"
	case '|', markdown:
		line = strings.Trim(line, padding)
		separators = "|"
		if len(line) > 1 && line[0] == '|' && line[len(line)-1] == '|' {
			line = line[1 : len(line)-1]
		}
	}
	for len(cells) <= maxColumns {
		line = strings.TrimLeft(line, padding)
		quoted := quotedLength(line)
		cell := line
		end := strings.IndexAny(line[quoted:], separators) // A separator within the quotes does not count.
		if end >= 0 {
			cell, line = line[:quoted+end], line[quoted+end+1:]
		}
		cell = strings.TrimRight(cell, padding)
		if quoted > 0 && quoted == len(cell) {
			cell = strings.TrimSpace(strings.ReplaceAll(cell[1:quoted-1], `""`, `"`))
		}
		if separator == markdown {
			cell = strings.Trim(cell, "*`")
		}
		cells = append(cells, cell)
		if end < 0 {
			break
		}
	}
	return cells
}

// quotedLength is the length of the quoted string that text begins with, or 0.
func quotedLength(text string) int {
	if !strings.HasPrefix(text, `"`) {
		return 0
	}
	for i := 1; i < len(text); i++ {
		if text[i] != '"' {
			continue
		}
		i++
		if i == len(text) || text[i] != '"' { // A doubled quote does not end the string.
			return i
		}
	}
	return 0
}

// layout reads the rows of one table. It is a list or a matrix.
type layout interface {
	add(r row) error
	end() error // called after the last row
}

// table buffers its first rows until they show whether it is a list or a matrix, and then passes all rows to that layout.
type table struct {
	*file
	head   []row  // the buffered rows
	layout layout // nil until begin
}

// readTables reads CSV and its like, or all tables of a Markdown page.
func (f *file) readTables(in *lines) error {
	f.separator = separatorOf(in.head)
	t := &table{file: f}
	var held row // In Markdown, a row waits for the next line, which tells whether the row is the header of another table.
	for line, ok := in.next(); ok; line, ok = in.next() {
		var err error
		switch r := (row{in.number, split(line, f.separator)}); {
		case len(r.cells) > maxColumns:
			err = atLine(r.line, "more than %d columns: want a part of the data", maxColumns)
		case r.width() == 0: // an empty line
		case f.separator == markdown && isMarkdownRule(line): // The held row is the header of a new table.
			err = t.end()
			t = &table{file: f}
		case f.separator == markdown && len(r.cells) > 1:
			err = t.add(held)
			held = r
		case f.separator == markdown: // prose between the tables
			f.titles.readTitle(line)
		case isComment(line):
			f.titles.readTitle(line)
			f.skip(r.line)
		default:
			err = t.add(r)
		}
		if err != nil {
			return err
		}
	}
	if in.err != nil {
		return in.err
	}
	if err := t.add(held); err != nil {
		return err
	}
	if err := t.end(); err != nil {
		return err
	}
	return f.compareSides()
}

// add buffers a row or passes it to the layout. It ignores the zero row, which readTables holds at first.
func (t *table) add(r row) error {
	switch {
	case r.cells == nil:
		return nil
	case t.layout != nil:
		return t.layout.add(r)
	}
	t.head = append(t.head, r)
	if len(t.head) < headRows {
		return nil
	}
	return t.begin()
}

// end finishes the table. A table of fewer than headRows rows gets its layout here, or is ignored if it has no number.
func (t *table) end() error {
	if t.layout == nil && slices.ContainsFunc(t.head, row.hasNumber) {
		if err := t.begin(); err != nil {
			return err
		}
	}
	if t.layout == nil {
		return nil
	}
	return t.layout.end()
}

// begin chooses the layout, and passes on the rows that were held back.
func (t *table) begin() (err error) {
	var rest []row
	if i := listHeader(t.head, t.options.Column); i >= 0 {
		t.readTitles(t.head[:i])
		t.layout, err = t.newList(t.head[i])
		rest = t.head[i+1:]
	} else if t.options.Column != "" {
		err = atLine(t.head[0].line, "no column %.40q: want --column with a header of a list", t.options.Column)
	} else {
		t.layout, rest, err = t.newUnlabelled(t.head)
	}
	for ; err == nil && len(rest) > 0; rest = rest[1:] {
		err = t.layout.add(rest[0])
	}
	t.head = nil
	return err
}

// newUnlabelled returns the layout of a table whose header does not mark it as a list, and its rows after the header.
func (f *file) newUnlabelled(head []row) (_ layout, rest []row, _ error) {
	header, rest := matrixHeader(head)
	if len(rest) == 0 {
		return nil, nil, atLine(head[0].line, "no row of numbers: want a square matrix, a list of from,to,rtt, ping results of RIPE Atlas, or GML")
	}
	// The rows above the values, except for the header, are titles.
	f.readTitles(slices.DeleteFunc(slices.Clone(head[:len(head)-len(rest)]), func(r row) bool { return r.line == header.line }))
	// Only rows with measurements show the layout, so data leaves out footnotes and empty rows.
	data := slices.DeleteFunc(slices.Clone(rest), func(r row) bool { return r.count(filled) < 2 || !r.hasNumber() })
	isList, err := isThreeColumnList(header, data)
	switch {
	case err != nil:
		return nil, nil, err
	case isList:
		return &list{file: f, header: header, columns: 3, from: 0, to: 1, value: 2, scale: f.scaleOf("list", header.cell(2), 0)}, rest, nil
	}
	m, err := f.newMatrix(header, data)
	return m, rest, err
}

// readTitles takes the unit and the kind of the values from rows above a table, and records these rows as skipped.
func (f *file) readTitles(rows []row) {
	for _, r := range rows {
		f.titles.readTitle(strings.Join(r.cells, " "))
		f.skip(r.line)
	}
}

func notATime(r row, column int) error {
	return atLine(r.line, "column %d has %.40q: want a time such as 12.5 or 12.5ms, or an empty cell for no measurement", column+1, r.cell(column))
}
