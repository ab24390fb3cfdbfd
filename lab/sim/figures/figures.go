// Package figures describes what make sim-real measures: cases, what came of
// them, and the part of docs/dev/benchmarks.md that shows it.
//
// A [Case] says which system is measured in which scenario, with how many
// gateways and from which seed; its [Setup] is the same for every system. What
// comes of it is a [Figure], one line of JSON. [WriteReal] turns any number
// of them into a table.
package figures

import (
	"cmp"
	"encoding/json"
	"io"
	"slices"
	"time"
)

// Figure is one measurement. JSON-stable.
type Figure struct {
	System   System   `json:"system"`
	Scenario Scenario `json:"scenario"`
	N        int      `json:"n"`
	Seed     uint64   `json:"seed"`
	// Took is from the event until what the scenario asks for; virtual time, except for Real. In nanoseconds.
	Took time.Duration `json:"took"`
	// Reached is false if that did not happen before the limit of the scenario; then Took is the limit.
	Reached bool `json:"reached"`
	// Idle is what a gateway sends while nothing happens, in bytes per second; zero: not measured.
	Idle float64 `json:"idle,omitempty"`
	// During is what a gateway sends from the event until Took, in bytes per second; zero: not measured.
	During float64 `json:"during,omitempty"`
	// Parts and Lasted describe the partition that healed.
	Parts  int           `json:"parts,omitempty"`
	Lasted time.Duration `json:"lasted,omitempty"`
	// Notes are for people; they are not in the report.
	Notes string `json:"notes,omitempty"`
}

// System says whose control plane was measured.
type System string

// The systems.
const (
	// Model is Planetmesh in virtual time on the network of Real.
	Model System = "planetmesh-model"
	// Real is meshd processes in network namespaces, in real time.
	Real System = "planetmesh-real"
)

// Scenario says what happens, and what is waited for.
type Scenario string

// The scenarios. Views are what every running gateway says about all others;
// they are full and identical if every gateway lists exactly the running ones,
// all with the same contents.
const (
	// MassStart starts all gateways at once; all know the same one other. Until views are full and identical.
	MassStart Scenario = "mass-start"
	// Heal ends a partition. Until views are full and identical.
	Heal Scenario = "heal"
)

var (
	systems   = []System{Model, Real}
	scenarios = []Scenario{MassStart, Heal}
)

// Write writes figures as JSON, one in each line.
func Write(w io.Writer, figures ...Figure) error {
	e := json.NewEncoder(w) // ends each with a newline
	for _, f := range figures {
		if err := e.Encode(f); err != nil {
			return err
		}
	}
	return nil
}

// Sort orders figures by system, scenario, N and seed, so that files do not
// depend on which run ended first.
func Sort(figures []Figure) {
	slices.SortStableFunc(figures, func(a, b Figure) int {
		return cmp.Or(
			cmp.Compare(slices.Index(systems, a.System), slices.Index(systems, b.System)),
			cmp.Compare(slices.Index(scenarios, a.Scenario), slices.Index(scenarios, b.Scenario)),
			cmp.Compare(a.N, b.N), cmp.Compare(a.Seed, b.Seed),
		)
	})
}
