//go:build !linux

package tcpreset

import (
	"context"
	"errors"
)

// Probe returns errors.ErrUnsupported.
func Probe([]Connection) error { return errors.ErrUnsupported }

// Reset returns errors.ErrUnsupported.
func Reset(_ context.Context, list []Connection) (unanswered []Connection, _ error) {
	return list, errors.ErrUnsupported
}
