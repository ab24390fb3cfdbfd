package yamldoc

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Report collects what is wrong in a file by the path of its field, such as
// hosts[3].nodeIP. The zero value with a File is ready for use.
type Report struct {
	File             string
	faults, warnings Faults
	lines            map[string]int  // of the fields that are in the file
	at, above        map[string]bool // the fields of faults, and what they are part of
}

// Place says in which line a field is: that of its key, or its own in a list.
func (r *Report) Place(field string, line int) {
	if r.lines == nil {
		r.lines = map[string]int{}
	}
	r.lines[field] = line
}

// Written says whether a field is in the file.
func (r *Report) Written(field string) bool {
	_, ok := r.lines[field]
	return ok
}

// Line is the line of a field, or of the nearest thing that it is part of.
func (r *Report) Line(field string) int {
	for ok := true; ok; field, ok = parent(field) {
		if n, known := r.lines[field]; known {
			return n
		}
	}
	return 0
}

// Fault notes what is wrong with a field, and what would be right.
func (r *Report) Fault(field, problem, want string) { r.note(r.Line(field), field, problem, want) }

func (r *Report) note(line int, field, problem, want string) {
	r.Distrust(field)
	r.faults = append(r.faults, Fault{File: r.File, Line: line, Field: field, Problem: problem, Want: want})
}

// Missing notes that a mapping lacks a key.
func (r *Report) Missing(field, name, want string) {
	r.Distrust(Join(field, name))
	r.faults = append(r.faults, Fault{File: r.File, Line: r.Line(field), Field: field, Problem: "has no " + name, Want: want})
}

// Warn notes a setting that is valid but inadvisable.
func (r *Report) Warn(field, problem, want string) {
	r.warnings = append(r.warnings, Fault{File: r.File, Line: r.Line(field), Field: field, Problem: problem, Want: want})
}

// Unique notes a value that an earlier field has, and reports whether there is
// none. first belongs to the values that are compared, and is empty before them.
func (r *Report) Unique(first map[string]string, value, field, want string) bool {
	if earlier, ok := first[value]; ok {
		r.Fault(field, fmt.Sprintf("%s is already in line %d", value, r.Line(earlier)), want)
		return false
	}
	first[value] = field
	return true
}

// Distrust makes a field broken without a fault of its own.
func (r *Report) Distrust(field string) {
	if r.at == nil {
		r.at, r.above = map[string]bool{}, map[string]bool{}
	}
	r.at[field] = true
	for up, ok := parent(field); ok; up, ok = parent(up) {
		r.above[up] = true
	}
}

// Wrong says whether the field itself has a fault.
func (r *Report) Wrong(field string) bool { return r.at[field] }

// Broken says whether a field, something in it, or something that it is part
// of, has a fault already, so that its value means nothing.
func (r *Report) Broken(field string) bool {
	if r.at[field] || r.above[field] {
		return true
	}
	for up, ok := parent(field); ok; up, ok = parent(up) {
		if r.at[up] {
			return true
		}
	}
	return false
}

// Err is nil or all Faults, by line.
func (r *Report) Err() error {
	if len(r.faults) == 0 {
		return nil
	}
	return byLine(r.faults)
}

// Warnings are what Warn noted, by line.
func (r *Report) Warnings() Faults { return byLine(r.warnings) }

func byLine(f Faults) Faults {
	slices.SortStableFunc(f, func(a, b Fault) int { return cmp.Compare(a.Line, b.Line) })
	return f
}

// Join is the path of a key of a mapping; that of the whole file is empty.
func Join(field, name string) string {
	if field == "" {
		return name
	}
	return field + "." + name
}

// parent cuts the last key or index off a path. It reports false for a path
// that has only one.
func parent(field string) (string, bool) {
	i := strings.LastIndexAny(field, ".[")
	if i < 0 {
		return "", false
	}
	return field[:i], true
}
