//go:build schemas

package inventory

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc/schematest"
)

func parseFile(file string, text []byte) error {
	_, err := Parse(file, text)
	return err
}

func TestSchemaAcceptsWhatTheParserAccepts(t *testing.T) {
	schematest.Compare(t, "../../../..", JSONSchema(), parseFile)
}

func TestSchemaAcceptsOnlyValidForms(t *testing.T) {
	withOptions := func(keys string) string { return "cluster: {name: planet, " + keys + "}" + clusterOfOne }
	withLabels := func(labels string) string {
		return strings.Replace(withOptions(""), "roles:", "labels: "+labels+", roles:", 1)
	}
	schematest.Agree(t, JSONSchema(), parseFile, map[string]bool{
		withOptions("kubelet: {maxPods: 9}, apiServer: {event-ttl: 2d}"): true,
		withOptions("kubelet: null, apiServer: {}"):                      true,
		withOptions("kubelet: {maxPod: 9}"):                              false,
		withOptions("apiServer: {maxPods: 9}"):                           false,
		withOptions("apiServer: 7"):                                      false,
		withLabels("{disk: ssd, spare: null}"):                           true,
		withLabels("[ssd]"):                                              false,
	})
}
