package cluster

import (
	"errors"
	"fmt"

	"github.com/planetmesh/planetmesh/internal/plaintext"
)

// Sizes of the largest files that flags and inventories name, in bytes: several
// times what the largest known ones have.
const (
	maxPlanFile = 64 << 20
	maxManifest = 16 << 20
)

// ReadText reads a text that a person named. want says what it should be.
func ReadText(file string, limit int, want string) ([]byte, error) {
	text, err := plaintext.ReadFile(file, limit)
	if _, ok := errors.AsType[*plaintext.SizeError](err); ok {
		return nil, fmt.Errorf("%s: %w; want %s", file, err, want)
	}
	if _, ok := errors.AsType[*plaintext.EncodingError](err); ok {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return text, err
}
