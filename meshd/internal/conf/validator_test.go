//go:build schemas

package conf

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc/schematest"
)

func TestSchemaAcceptsWhatTheParserAccepts(t *testing.T) {
	schematest.Compare(t, "../../..", JSONSchema(), func(file string, text []byte) error {
		_, err := Parse(file, text)
		return err
	})
}
