// Package check declares the checks of a gateway. Each check is one value with its name, its fix and its effect on health.
// Findings, the manual, the key "acknowledged" and the verdict on health all use these values.
//
// Other packages cannot make a Check from a name, so a component can report only what checks.go declares.
package check

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/planetmesh/planetmesh/internal/diagnostics/catalogue"
)

// Check is a kind of problem. Checks are comparable, and their JSON form is the name. The zero value is no check.
type Check struct {
	name    string // stable, because operators acknowledge findings and write alerts with it
	subject string
	// cause and fix are for the manual. They are Markdown, with links that start in docs/reference.
	cause, fix string
	hint       string
	effect     Effect
}

// declared has all checks, in the order of their declarations. It does not change after the package is initialised.
var declared []Check

// declare lists a check. A separate table would have to repeat each variable, and could miss one.
func declare(subject string, c Check) Check {
	c.subject = subject
	declared = append(declared, c)
	return c
}

// String returns the name, such as "forwarding".
func (c Check) String() string { return c.name }

// Hint returns the fix that a command prints for a finding without a fix of its own. It is empty if all findings have one.
func (c Check) Hint() string { return c.hint }

// Effect says what a finding of the check means for the health of its gateway.
func (c Check) Effect() Effect { return c.effect }

// Equal is ==, for packages that compare values and cannot read unexported fields.
func (c Check) Equal(other Check) bool { return c == other }

// MarshalText returns the name.
func (c Check) MarshalText() ([]byte, error) { return []byte(c.name), nil }

// maxName bounds the name of a check that another gateway has sent.
const maxName = 64

// UnmarshalText finds the check with a name. A peer or a daemon of another release may have other checks. Such a check
// keeps its name, made short and printable, and has no effect on health.
func (c *Check) UnmarshalText(text []byte) error {
	name := string(text[:min(len(text), maxName)])
	if i := slices.IndexFunc(declared, func(c Check) bool { return c.name == name }); i >= 0 {
		*c = declared[i]
		return nil
	}
	printable := func(r rune) rune {
		if !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}
	*c = Check{name: strings.Map(printable, name)}
	return nil
}

// Effect is what the findings of a check mean for the verdict of meshd health without --prefix.
type Effect int

// The effects, which effectTexts describes.
const (
	NoEffect Effect = iota
	Fails
	FailsAsWarning
	FailsExitAndUsers
	FailsWithExitNode
	FailsWithAllLANs // the findings need a Prefix
)

var effectTexts = map[Effect]string{
	Fails:             "always, even if the finding is acknowledged",
	FailsAsWarning:    "as a warning; a note is `unknown`",
	FailsExitAndUsers: "as a warning, also on the gateways of the organisation that use this exit; a note is `unknown`",
	FailsWithExitNode: "on a gateway with `exitNode`: as a warning, or while no exit node is available",
	FailsWithAllLANs:  "if every announced network has the warning; single addresses do not count",
}

// Catalogue returns all checks by subject.
func Catalogue() (all catalogue.Catalogue) {
	for _, c := range declared {
		all = all.With(c.subject, catalogue.Entry{Name: c.name, Cause: c.cause, Fix: c.fix})
	}
	return all
}

// Effects returns the manual's table of the checks that affect health.
func Effects() string {
	var table strings.Builder
	table.WriteString("| name | makes the gateway unhealthy |\n|---|---|\n")
	for _, c := range declared {
		if c.effect != NoEffect {
			fmt.Fprintf(&table, "| `%s` | %s |\n", c.name, effectTexts[c.effect])
		}
	}
	return table.String()
}
