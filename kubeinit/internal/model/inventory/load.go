package inventory

import (
	"errors"
	"fmt"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
)

// Load reads and checks the inventory in a file. It refuses a file of more than MaxSize bytes without reading all of
// the file. The error is a Faults if the file could be read.
func Load(file string) (*Inventory, error) {
	text, err := plaintext.ReadFile(file, MaxSize)
	if _, ok := errors.AsType[*plaintext.SizeError](err); ok {
		return nil, Faults{{
			File: file, Problem: fmt.Sprintf("larger than %d bytes", MaxSize),
			Want: "an inventory of some kilobytes; a bundle is named in it, as \"bundle:\" below \"cluster:\"",
		}}
	}
	if e, ok := errors.AsType[*plaintext.EncodingError](err); ok {
		return nil, Faults{{File: file, Line: e.Line, Problem: e.Problem, Want: e.Want}}
	}
	if err != nil {
		return nil, err
	}
	return Parse(file, text)
}
