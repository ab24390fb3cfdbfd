// Package inputerr describes what is wrong in the input of a user. The errors keep the place, the problem and the fix
// apart, so that no caller has to parse a message.
package inputerr

import (
	"errors"
	"fmt"
	"strings"
)

// Error is one problem of a file. Importers use it for warnings too.
type Error struct {
	File    string // empty if the caller adds the place to the message
	Line    int    // from 1; 0 means the file as a whole
	Field   string // such as hosts[3].nodeIP; empty means no field in particular
	Problem string // what is wrong
	Want    string // what would be right; empty if the problem says it
	Fix     string // what to do; commands print it apart from the message
}

// At returns a problem of a line, with its fix.
func At(line int, problem, fix string) Error { return Error{Line: line, Problem: problem, Fix: fix} }

// Place returns FILE:LINE, or only file for a problem of the whole file.
func (e Error) Place(file string) string {
	if e.Line <= 0 {
		return file
	}
	return fmt.Sprintf("%s:%d", file, e.Line)
}

// Error returns "FILE:LINE: FIELD: PROBLEM; want WANT", without the parts that are empty.
func (e Error) Error() string {
	var b strings.Builder
	if e.File != "" {
		b.WriteString(e.Place(e.File) + ": ")
	}
	if e.Field != "" {
		b.WriteString(e.Field + ": ")
	}
	b.WriteString(e.Problem)
	if e.Want != "" {
		b.WriteString("; want " + e.Want)
	}
	return b.String()
}

// List has all problems of a file. A List that is returned as an error is never empty.
type List []Error

// Error returns one line for each problem.
func (l List) Error() string {
	lines := make([]string, len(l))
	for i, e := range l {
		lines[i] = e.Error()
	}
	return strings.Join(lines, "\n")
}

// Unwrap returns the problems one by one.
func (l List) Unwrap() []error {
	errs := make([]error, len(l))
	for i, e := range l {
		errs[i] = e
	}
	return errs
}

// ValueError is an invalid value whose place only the caller knows.
type ValueError struct {
	Problem string // may be empty
	Want    string
}

// Value returns a *ValueError.
func Value(problem, want string) error { return &ValueError{Problem: problem, Want: want} }

// Error returns "PROBLEM: want WANT".
func (e *ValueError) Error() string {
	if e.Problem == "" {
		return "want " + e.Want
	}
	return e.Problem + ": want " + e.Want
}

// Split returns the parts of the *ValueError in err. The problem of any other error is its message.
func Split(err error) (problem, want string) {
	if e, ok := errors.AsType[*ValueError](err); ok {
		return e.Problem, e.Want
	}
	return err.Error(), ""
}
