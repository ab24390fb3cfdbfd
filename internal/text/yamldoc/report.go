package yamldoc

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Report collects what is wrong in a file by the path of its field, such as
// hosts[3].nodeIP. The zero value with a File is ready for use.
//
// One mistake should give one message. A Report therefore remembers the fields that have a fault, and a caller asks Broken
// before it checks a field against other fields.
type Report struct {
	File             string
	faults, warnings Faults
	lines            map[string]int  // the line of each field that is in the file
	faulty           map[string]bool // the fields that have a fault, or that Distrust has marked
	faultyAncestors  map[string]bool // the ancestors of those fields
}

// Place records the line of a field. That is the line of the field's key, or of the item itself in a list.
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

// Line returns the line of a field. For a field that is not in the file, it returns the line of the nearest ancestor, or 0.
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

// note is Fault with an explicit line.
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

// Unique reports whether value is new, and notes a fault if an earlier field had the same value. first maps each value to
// the field that had it first. The caller creates one empty map for each group of fields that must differ.
func (r *Report) Unique(first map[string]string, value, field, want string) bool {
	if earlier, ok := first[value]; ok {
		r.Fault(field, fmt.Sprintf("%s is already in line %d", value, r.Line(earlier)), want)
		return false
	}
	first[value] = field
	return true
}

// Distrust marks a field as wrong without noting a fault. Wrong and Broken then report the field.
func (r *Report) Distrust(field string) {
	if r.faulty == nil {
		r.faulty, r.faultyAncestors = map[string]bool{}, map[string]bool{}
	}
	r.faulty[field] = true
	for up, ok := parent(field); ok; up, ok = parent(up) {
		r.faultyAncestors[up] = true
	}
}

// Wrong says whether the field itself has a fault.
func (r *Report) Wrong(field string) bool { return r.faulty[field] }

// Broken reports whether the field, one of its descendants or one of its ancestors already has a fault.
// The field's value is then meaningless, and the caller should not check it further.
func (r *Report) Broken(field string) bool {
	if r.faulty[field] || r.faultyAncestors[field] {
		return true
	}
	for up, ok := parent(field); ok; up, ok = parent(up) {
		if r.faulty[up] {
			return true
		}
	}
	return false
}

// Err returns all Faults, sorted by line, or nil if there is none.
func (r *Report) Err() error {
	if len(r.faults) == 0 {
		return nil
	}
	return byLine(r.faults)
}

// Warnings returns what Warn has noted, sorted by line.
func (r *Report) Warnings() Faults { return byLine(r.warnings) }

func byLine(f Faults) Faults {
	slices.SortStableFunc(f, func(a, b Fault) int { return cmp.Compare(a.Line, b.Line) })
	return f
}

// Join returns the path of the key name in the mapping at field. The top-level mapping has the empty path.
func Join(field, name string) string {
	if field == "" {
		return name
	}
	return field + "." + name
}

// parent cuts the last key or index off a path. It returns false for the path of a top-level key.
func parent(field string) (string, bool) {
	i := strings.LastIndexAny(field, ".[")
	if i < 0 {
		return "", false
	}
	return field[:i], true
}
