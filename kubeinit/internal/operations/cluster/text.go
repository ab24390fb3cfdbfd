package cluster

import (
	"errors"
	"fmt"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
)

// These limits, in bytes, are several times the size of the largest known files.
const (
	maxPlanFile = 64 << 20
	maxManifest = 16 << 20
)

// ReadText reads a text file of at most limit bytes. want describes the expected content, for errors.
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
