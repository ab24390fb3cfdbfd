package cli

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode"
)

// Exit codes of every command of this module. They are part of the contract with scripts.
const (
	ExitDone   = 0 // the command did what it was asked to
	ExitFailed = 1 // the command failed; the error line says why
	ExitUsage  = 2 // the command line is wrong; nothing was tried
	ExitFaults = 3 // the command worked and found errors in what it checked (check, preflight)
)

// Error adds a hint for the user, or an exit code, to an error. Commands create it with Hint, Usage and Faults, which can
// be combined in any order. An Error is immutable.
type Error struct {
	Err  error  // the cause, never nil
	Hint string // what to type or do next; empty means none
	Code int    // one of the Exit constants; 0 means that this Error sets no exit code
}

// Error is the text of the cause; the hint is not part of it.
func (e *Error) Error() string { return e.Err.Error() }

// Unwrap gives the cause.
func (e *Error) Unwrap() error { return e.Err }

// Hint adds to err what the user should type or do next. A nil err stays nil.
func Hint(err error, next string) error {
	if err == nil {
		return nil
	}
	return &Error{Err: err, Hint: next}
}

// Usage marks err as a mistake on the command line: exit code 2. A nil err stays nil.
func Usage(err error) error {
	if err == nil {
		return nil
	}
	return &Error{Err: err, Code: ExitUsage}
}

// Faults marks err as what a checking command found: exit code 3. A nil err stays nil.
func Faults(err error) error {
	if err == nil {
		return nil
	}
	return &Error{Err: err, Code: ExitFaults}
}

// ExitCode is the exit code for err: 0 for nil, the outermost code that Usage or Faults set, else 1.
func ExitCode(err error) int {
	if err == nil {
		return ExitDone
	}
	for e := range annotations(err) {
		if e.Code != 0 {
			return e.Code
		}
	}
	return ExitFailed
}

// Print writes err as "error: " lines, one for each line of its text (errors.Join makes several). Each hint follows the
// last line of the error that has the hint. For Hint(errors.Join(Hint(a, "x"), b), "y"), Print writes:
//
//	error: a
//	hint: x
//	error: b
//	hint: y
//
// Control characters are escaped, because parts of an error can come from another machine and end up on a terminal.
// A nil err prints nothing.
func Print(w io.Writer, err error) {
	if err == nil {
		return
	}
	hints := placeHints(err, 0)
	// Several hints can follow the same line. The hint of the error that begins latest comes first, so the hint for one
	// line precedes the hint for a group of lines. Among hints for the same lines, the outermost hint stays first.
	slices.SortStableFunc(hints, func(a, b placedHint) int { return b.first - a.first })
	var b strings.Builder
	for i, line := range strings.Split(err.Error(), "\n") {
		writeLines(&b, "error: ", line)
		seen := make(map[string]bool)
		for _, h := range hints {
			if h.last == i && !seen[h.text] {
				seen[h.text] = true
				writeLines(&b, "hint: ", h.text)
			}
		}
	}
	// A failure to write to standard error cannot be reported.
	_, _ = io.WriteString(w, b.String())
}

// placedHint is a hint with the numbers of the first and the last line of its error.
type placedHint struct {
	text        string
	first, last int
}

// placeHints returns the hints in the tree of err, the outermost hint first. first is the number of the line of the whole
// message in which the text of err begins. placeHints finds the lines of each cause by searching for the cause's text in
// the text of err.
func placeHints(err error, first int) []placedHint {
	text := err.Error()
	last := first + strings.Count(text, "\n")
	var hints []placedHint
	if e, ok := err.(*Error); ok && e.Hint != "" {
		hints = append(hints, placedHint{e.Hint, first, last})
	}
	searched := 0 // the offset in text after the previous cause
	for _, cause := range causes(err) {
		at := strings.Index(text[searched:], cause.Error())
		if at < 0 { // err does not quote this cause, so the hints of the cause apply to all lines of err.
			for _, h := range placeHints(cause, first) {
				hints = append(hints, placedHint{h.text, first, last})
			}
			continue
		}
		at += searched
		hints = append(hints, placeHints(cause, first+strings.Count(text[:at], "\n"))...)
		searched = at + len(cause.Error())
	}
	return hints
}

// causes returns the errors that err wraps or joins.
func causes(err error) []error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return slices.DeleteFunc(slices.Clone(joined.Unwrap()), func(cause error) bool { return cause == nil })
	}
	if cause := errors.Unwrap(err); cause != nil {
		return []error{cause}
	}
	return nil
}

// annotations yields each *Error in the tree of err: from the outside in, and the parts of a joined error from first to last.
func annotations(err error) func(yield func(*Error) bool) {
	return func(yield func(*Error) bool) { walk(err, yield) }
}

// walk is the recursion of annotations. It returns false once yield has returned false.
func walk(err error, yield func(*Error) bool) bool {
	if e, ok := err.(*Error); ok && !yield(e) {
		return false
	}
	for _, cause := range causes(err) {
		if !walk(cause, yield) {
			return false
		}
	}
	return true
}

// writeLines writes each non-empty line of text after prefix, with unprintable characters escaped.
func writeLines(b *strings.Builder, prefix, text string) {
	for line := range strings.Lines(text) {
		if line = strings.TrimRight(line, "\r\n"); line != "" {
			b.WriteString(prefix)
			writeEscaped(b, line)
			b.WriteByte('\n')
		}
	}
}

func writeEscaped(b *strings.Builder, line string) {
	for _, r := range line {
		switch {
		case r == '\t', unicode.IsPrint(r):
			b.WriteRune(r)
		default:
			fmt.Fprintf(b, "\\u%04x", r)
		}
	}
}
