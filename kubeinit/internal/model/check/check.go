// Package check declares what kubeinit check and kubeinit status can find. Each check is one value with its name and its fix,
// from which the manual is generated. Other packages cannot make a Check from a name, so every finding is in the manual.
package check

import (
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/catalogue"
)

// Check is a kind of problem. Checks are comparable, and their JSON form is the name. The zero value is no check.
type Check struct {
	name    string // stable, because operators pass it to --ignore
	subject string
	// cause and fix are for the manual. They are Markdown, with links that start in docs/reference.
	cause, fix string
}

// List has the checks of one command, in the order of their declarations.
type List struct{ checks []Check }

// The lists do not change after the package is initialised. kubeinit status also reports some checks of Preflight.
var (
	Preflight List
	Status    List
)

// declare lists a check. A separate table would have to repeat each variable, and could miss one.
func (l *List) declare(subject string, c Check) Check {
	c.subject = subject
	l.checks = append(l.checks, c)
	return c
}

// Catalogue returns the checks by subject.
func (l *List) Catalogue() (all catalogue.Catalogue) {
	for _, c := range l.checks {
		all = all.With(c.subject, catalogue.Entry{Name: c.name, Cause: c.cause, Fix: c.fix})
	}
	return all
}

// String returns the name, such as "swap-on".
func (c Check) String() string { return c.name }

// Equal is ==, for packages that compare values and cannot read unexported fields.
func (c Check) Equal(other Check) bool { return c == other }

// MarshalText returns the name.
func (c Check) MarshalText() ([]byte, error) { return []byte(c.name), nil }

// UnmarshalText finds the check with a name. A check in the output of another release keeps its name.
func (c *Check) UnmarshalText(text []byte) error {
	*c = Check{name: string(text)}
	all := slices.Concat(Preflight.checks, Status.checks)
	if i := slices.IndexFunc(all, func(known Check) bool { return known.name == c.name }); i >= 0 {
		*c = all[i]
	}
	return nil
}
