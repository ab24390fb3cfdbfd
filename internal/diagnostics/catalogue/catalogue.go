// Package catalogue turns the checks of a program into the tables of its manual.
package catalogue

import (
	"fmt"
	"strings"
)

// Catalogue explains every name that the findings of a command can have. The tables of the manual are generated from it.
type Catalogue []Group

// Group has the entries about one subject.
type Group struct {
	Subject string
	Entries []Entry
}

// Entry has the general cause and fix of the findings with one name. A finding itself has the details of its case.
// Cause and Fix are Markdown, with links that start in docs/reference.
type Entry struct {
	Name  string
	Cause string
	Fix   string
}

// With appends an entry. It begins a new group unless the last group has the same subject.
func (c Catalogue) With(subject string, entry Entry) Catalogue {
	if len(c) == 0 || c[len(c)-1].Subject != subject {
		c = append(c, Group{Subject: subject})
	}
	last := &c[len(c)-1]
	last.Entries = append(last.Entries, entry)
	return c
}

// Names returns the name of each entry.
func (c Catalogue) Names() (names []string) {
	for _, group := range c {
		for _, entry := range group.Entries {
			names = append(names, entry.Name)
		}
	}
	return names
}

// Markdown returns a heading and a table for each group.
func (c Catalogue) Markdown() string {
	var b strings.Builder
	for _, group := range c {
		fmt.Fprintf(&b, "### %s\n\n| name | cause | fix |\n|---|---|---|\n", group.Subject)
		for _, entry := range group.Entries {
			fmt.Fprintf(&b, "| `%s` | %s | %s |\n", entry.Name, entry.Cause, entry.Fix)
		}
		b.WriteString("\n")
	}
	return b.String()
}
