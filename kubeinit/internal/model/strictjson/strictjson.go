// Package strictjson reads JSON that kubeinit itself wrote, and nothing else: an
// unknown field or something after the value is a fault.
package strictjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
)

// Decode reads one JSON value of at most limit bytes.
func Decode(text []byte, limit int, into any) error {
	if len(text) > limit {
		return fmt.Errorf("%d bytes: want at most %d", len(text), limit)
	}
	d := json.NewDecoder(bytes.NewReader(text))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return inputerr.JSON(err)
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return errors.New("want one JSON value and nothing after it")
	}
	return nil
}
