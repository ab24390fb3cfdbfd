//go:build schemas

package conf

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc/schematest"
)

func parseFile(file string, text []byte) error {
	_, err := Parse(file, text)
	return err
}

func TestSchemaAcceptsWhatTheParserAccepts(t *testing.T) {
	schematest.Compare(t, "../../..", JSONSchema(), parseFile)
}

func TestSchemaAcceptsOnlyValidForms(t *testing.T) {
	schematest.Agree(t, JSONSchema(), parseFile, map[string]bool{
		"---\n# only a comment\n":                      true,
		"acknowledged: [no-such-check, clock is slow]": true,
		"compatibility: 0.4":                           false,
		`compatibility: "0.5"`:                         true,
		"compatibility: 0.6":                           false,
		"map: {192.168.1.0/24: 10.200.7.0/24}":         true,
		"map: [192.168.1.0/24]":                        false,
		"map:":                                         false,
		"dns: {hosts: {nas: 192.168.10.5}}":            true,
		"dns: {hosts: nas}":                            false,
	})
}
