package schedule

import (
	"time"

	"github.com/planetmesh/planetmesh/lab/sim/trust/oracle"
)

// Result is what came of a schedule.
type Result struct {
	// Schedule has the steps that were run, up to the violation.
	Schedule Schedule `json:"schedule"`
	// Trace describes each of them, with its time and its error.
	Trace     []string          `json:"trace"`
	Violation *oracle.Violation `json:"violation,omitempty"`
	Simulated time.Duration     `json:"simulated"`
	// Tried counts the steps, and Worked the commands that succeeded and the faults that hit.
	Tried    map[Op]int               `json:"tried"`
	Worked   map[Op]int               `json:"worked"`
	Checked  map[oracle.Invariant]int `json:"checked"`
	Excluded map[oracle.Exclusion]int `json:"excluded"`
}
