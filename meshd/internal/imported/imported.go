// Package imported has the result of meshd's import commands: a meshd.yaml, the files beside it, and the messages about
// the lines of the input. The package also splits those lines into words, and quotes a word for a message.
package imported

import (
	"fmt"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
)

// MaxSize is the largest input of an import, in bytes.
const MaxSize = 4 << 20

// Result is what an import has made of another program's configuration.
type Result struct {
	// Config is a meshd.yaml with the list openvpn.
	Config []byte
	// Files are the files that Config names and whose content the input had.
	Files []File
	// Missing are the files that Config names and that must come from elsewhere.
	Missing []Missing
	// Warnings are about lines of the input.
	Warnings inputerr.List
	// Passed are the other lines about the tunnels that have no counterpart in Config.
	Passed []Passed
}

// Warn adds a warning about a line of the input. Line 0 stands for the whole input.
func (r *Result) Warn(line int, fix, format string, args ...any) {
	r.Warnings = append(r.Warnings, inputerr.At(line, fmt.Sprintf(format, args...), fix))
}

// Pass records a line of the input that needs no setting at the gateway's end.
func (r *Result) Pass(line int, what string) { r.Passed = append(r.Passed, Passed{line, what}) }

// File is a file beside meshd.yaml, readable by its owner only.
type File struct {
	Name string
	Data []byte
}

// Format writes only the name, so that a key in Data is never printed.
func (f File) Format(s fmt.State, _ rune) { fmt.Fprint(s, f.Name) }

// Missing is a file that the operator has to supply.
type Missing struct {
	Name string
	From string // where to get the file, or how to make it
}

// Passed is a line that was understood and changes nothing at the gateway's
// end.
type Passed struct {
	Line int
	What string // a short description of the line, such as the option "verb", or "no command"
}
