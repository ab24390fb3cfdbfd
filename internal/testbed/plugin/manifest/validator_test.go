//go:build schemas

package manifest

import (
	"os"
	"testing"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc/schematest"
)

func TestSchemaAcceptsWhatTheParserAccepts(t *testing.T) {
	schematest.Compare(t, "../../../..", JSONSchema(), func(file string, text []byte) error {
		e, err := Parse(file, text, func(path, _ string) ([]byte, error) { return os.ReadFile(path) })
		if err == nil {
			_, err = e.Check()
		}
		return err
	})
}
