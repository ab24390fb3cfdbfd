package dataset

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// file is the state of one call of Read.
//
// A value such as 1,234 is ambiguous, because its mark may separate decimals or thousands. Such a value is first stored
// with decimals. At the end of the file, resolveAmbiguous corrects the sample if the mark turns out to separate thousands.
type file struct {
	*Dataset
	graph      graph            // the samples of this file
	keepsLoops bool             // values from a location to itself are kept
	separator  byte             // the separator of cells
	titles     scale            // what the lines around the table say about its values
	marks      []byte           // the decimal marks of values that can be read in one way only
	ambiguous  []ambiguousValue // the first ambiguous value, for each mark
	sides      map[uint16]side  // whether a location has a row or a column in the file's matrices
	formats    []string         // how the file was understood
	remarks    []string         // further notes for the user
	skipped    []int            // the first lines that hold no measurement
	counts     struct{ values, zeros, empty, skipped int }
}

// ambiguousValue is a value whose mark may separate decimals or thousands.
type ambiguousValue struct {
	line int
	text string
	mark byte
}

// read tells the format from the beginning of the text, and reads the whole file into f.graph.
func (f *file) read(r io.Reader) error {
	in, err := openText(r)
	if err != nil {
		return err
	}
	switch head := peekText(in); {
	case isJSON.Match(head):
		err = f.readAtlas(in)
	case isGML.Match(head):
		err = f.readGML(newLines(in))
	default:
		err = f.readTables(newLines(in))
	}
	if err == nil && f.counts.values == 0 {
		err = errors.New("no measurement between two locations: want a square matrix, a list of from,to,rtt, ping results of RIPE Atlas, or GML")
	}
	if err != nil {
		return err
	}
	return f.resolveAmbiguous()
}

// add records one value as a sample of the one-way delay, which is half of a round-trip time. A placeholder or a zero
// counts as not measured. The delay within a location is kept only from GML, because the diagonal of a table is often a
// host's ping to itself. line is for error messages, and loss is the share of lost packets.
func (f *file) add(line int, from, to uint16, v value, s scale, loss float32) error {
	switch unit := cmp.Or(v.unit, s.unit); {
	case from == to && !f.keepsLoops:
		if !v.gap && v.number > 0 {
			f.remark("values from a location to itself are left out")
		}
	case v.gap:
		f.counts.empty++
	case v.number == 0:
		f.counts.zeros++
	case v.number < 0:
		return atLine(line, "%.40q is negative: want a time, or an empty cell for no measurement", v.text)
	case unit <= 0:
		return atLine(line, "%.40q has no unit: add --unit ms, or --unit s, us or ns", v.text)
	case f.samples == maxSamples:
		return atLine(line, "more than %d values: want a part of the data", maxSamples)
	default:
		next := sample{to: to, delay: v.number * float64(unit), loss: loss}
		if !s.oneWay {
			next.delay /= 2
		}
		if v.isAmbiguous {
			next.mark = v.mark
			markIsListed := slices.ContainsFunc(f.ambiguous, func(d ambiguousValue) bool { return d.mark == v.mark })
			if !markIsListed {
				f.ambiguous = append(f.ambiguous, ambiguousValue{line, v.text, v.mark})
			}
		}
		f.graph.add(from, next)
		f.samples++
		f.counts.values++
	}
	// A value such as 12,5 shows the file's decimal mark, even if the value gave no sample.
	if v.mark != 0 && !v.isAmbiguous && !slices.Contains(f.marks, v.mark) {
		f.marks = append(f.marks, v.mark)
	}
	return nil
}

// resolveAmbiguous decides whether the point or the comma is the file's decimal mark, by the option or by the unambiguous
// values of the file. In ambiguous values, the other mark then separates thousands, so their samples are multiplied by 1000.
func (f *file) resolveAmbiguous() error {
	decimal := f.options.Decimal
	onlyAmbiguousPoints := len(f.marks) == 0 && len(f.ambiguous) == 1 && f.ambiguous[0].mark == '.'
	switch {
	case decimal != 0: // The user has named the mark.
	case len(f.marks) == 1:
		decimal = f.marks[0]
	case onlyAmbiguousPoints && f.separator != ';':
		decimal = '.' // A spreadsheet with decimal commas would have written semicolons.
	}
	for _, d := range f.ambiguous {
		if decimal == 0 {
			return atLine(d.line, "%q may have decimals or thousands: add --decimal comma or --decimal point", d.text)
		}
		if d.mark == decimal {
			continue
		}
		f.remark(fmt.Sprintf("in values such as %s (line %d), %q separates thousands; --decimal changes that", d.text, d.line, d.mark))
		for _, row := range f.graph {
			for i := range row {
				if row[i].mark == d.mark {
					row[i].delay *= 1000
				}
			}
		}
	}
	return nil
}

// mostListed bounds the lists in messages.
const mostListed = 5

// skip records a line that holds no measurement, for the notes.
func (f *file) skip(line int) {
	f.counts.skipped++
	if len(f.skipped) < mostListed {
		f.skipped = append(f.skipped, line)
	}
}

// remark adds a note about the file.
func (f *file) remark(text string) { f.remarks = appendOnce(f.remarks, text) }

// describe records a format that was found in the file, for the first note.
func (f *file) describe(format string) { f.formats = appendOnce(f.formats, format) }

// appendOnce appends text, unless the list already has that text or mostListed entries.
func appendOnce(list []string, text string) []string {
	if len(list) == mostListed || slices.Contains(list, text) {
		return list
	}
	return append(list, text)
}

// report returns the notes on the file: its format, the remarks, and what was left out.
func (f *file) report() []string {
	notes := append([]string{fmt.Sprintf("%s; values: %d", strings.Join(f.formats, "; "), f.counts.values)}, f.remarks...)
	if c := f.counts; c.zeros+c.empty > 0 {
		notes = append(notes, fmt.Sprintf("taken as not measured: %d zero and %d empty values", c.zeros, c.empty))
	}
	if f.counts.skipped > 0 {
		notes = append(notes, "skipped lines without measurements: "+textfmt.Partial(f.skipped, f.counts.skipped, ", ", " and "))
	}
	return notes
}

// lineError is an error in a line of the file that is being read.
type lineError struct {
	line int
	error
}

func atLine(line int, format string, args ...any) error {
	return lineError{line, fmt.Errorf(format, args...)}
}

// inFile puts "NAME:LINE: " before a lineError, and "NAME: " before any other error.
func inFile(name string, err error) error {
	if e, ok := errors.AsType[*plaintext.EncodingError](err); ok {
		err = atLine(e.Line, "%s: want %s", e.Problem, e.Want)
	}
	if e, ok := errors.AsType[lineError](err); ok {
		return fmt.Errorf("%s:%d: %w", name, e.line, e.error)
	}
	return fmt.Errorf("%s: %w", name, err)
}
