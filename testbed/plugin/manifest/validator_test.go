//go:build schemas

package manifest

import (
	"os"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc/schematest"
)

func parseFile(file string, text []byte) error {
	e, err := Parse(file, text, func(path, _ string) ([]byte, error) { return os.ReadFile(path) })
	if err == nil {
		_, err = e.Check()
	}
	return err
}

func TestSchemaAcceptsWhatTheParserAccepts(t *testing.T) {
	schematest.Compare(t, "../../..", JSONSchema(), parseFile)
}

func TestSchemaAcceptsOnlyValidForms(t *testing.T) {
	withParameter := header + "spec: {parameters: {n: [1]}}\n" + strings.TrimPrefix(withPlanetKeys("minPods: $(params.n)"), header)
	schematest.Agree(t, JSONSchema(), parseFile, map[string]bool{
		withParameter: true,
		withPlanetKeys("links: [{from: a, to: b, oneway: true, mtu: 1400}]"): true,
		withPlanetKeys("note: null, partitions: null"):                       true,
		withPlanetKeys("<<: {note: merged}"):                                 true,
		withPlanetKeys("strech: 2"):                                          false,
		withPlanetKeys("stretch: far"):                                       false,
		withPlanetKeys("links: [{from: a, to: b, loss: 10}]"):                false,
		header + "spec: {parameters: [n]}\n" + pod:                           false,
		header + "spec: {entrypoints: sh}\n" + pod:                           false,
	})
}
