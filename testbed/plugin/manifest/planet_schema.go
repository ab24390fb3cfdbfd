package manifest

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

// planetSchema returns the JSON schema of a document of the kind Planet. Callers must not change the result.
// Editors use the schema, and checkKeys uses it to name the line of a misspelt key.
// The keys and types come from planetapi.Planet, into which setPlanet decodes the document.
// The descriptions come from the Planet's CustomResourceDefinition (CRD).
var planetSchema = sync.OnceValue(func() *yamldoc.Schema {
	s := schemaOfType(reflect.TypeFor[planetapi.Planet](), readCRD())
	s.Properties["apiVersion"] = wordSchema(planetapi.APIVersion)
	return s.LinkKeys("planet-resource")
})

// crdValue is what the OpenAPI schema of the CRD says about a value.
type crdValue struct {
	Description string
	IsFree      bool `yaml:"x-kubernetes-preserve-unknown-fields"`
	Properties  map[string]crdValue
	Items       *crdValue
}

// readCRD returns the OpenAPI schema of a Planet, from the first document of planetapi.CRD that has spec.versions.
func readCRD() crdValue {
	var document struct {
		Spec struct {
			Versions []struct{ Schema map[string]crdValue }
		}
	}
	for decoder := yaml.NewDecoder(strings.NewReader(planetapi.CRD())); document.Spec.Versions == nil; {
		if err := decoder.Decode(&document); err != nil {
			panic(err) // the text is embedded
		}
	}
	return document.Spec.Versions[0].Schema["openAPIV3Schema"]
}

// schemaOfType returns the schema of the JSON that encoding/json decodes into a type, with the descriptions of crd.
// encoding/json accepts null for every value. A number may also be a string with a reference to a parameter.
func schemaOfType(t reflect.Type, crd crdValue) *yamldoc.Schema {
	s := &yamldoc.Schema{Description: crd.Description}
	switch kind := t.Kind(); {
	case crd.IsFree:
		// A schema without types accepts every value.
	case kind == reflect.Pointer:
		return schemaOfType(t.Elem(), crd)
	case kind == reflect.String, t == reflect.TypeFor[time.Time]():
		s.Types = []string{"string", "null"}
	case kind == reflect.Bool:
		s.Types = []string{"boolean", "null"}
	case kind == reflect.Int, kind == reflect.Int64:
		s.Types, s.Pattern = []string{"integer", "string", "null"}, reference.String()
	case kind == reflect.Float64:
		s.Types, s.Pattern = []string{"number", "string", "null"}, reference.String()
	case kind == reflect.Map:
		s.Types = []string{"object", "null"}
	case kind == reflect.Slice:
		s.Types = []string{"array", "null"}
		s.Items = schemaOfType(t.Elem(), *cmp.Or(crd.Items, new(crdValue)))
	case kind == reflect.Struct:
		s.Types = []string{"object", "null"}
		s.AdditionalProperties = new(false)
		s.Properties = make(map[string]*yamldoc.Schema)
		var patterns []string
		for field := range t.Fields() {
			key, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			s.Properties[key] = schemaOfType(field.Type, crd.Properties[key])
			patterns = append(patterns, inEitherCase(key))
		}
		// The same keys are allowed in other cases of their letters, with any value.
		s.PatternProperties = map[string]*yamldoc.Schema{"^(" + strings.Join(patterns, "|") + ")$": {}}
	}
	return s
}

// inEitherCase returns a pattern that matches a key in upper or lower case, such as [aA][tT].
// encoding/json ignores the case of keys, and JSON Schema has no flag for that.
func inEitherCase(key string) string {
	var pattern strings.Builder
	for _, letter := range key {
		pattern.WriteString(string([]rune{'[', unicode.ToLower(letter), unicode.ToUpper(letter), ']'}))
	}
	return pattern.String()
}

// checkKeys returns an error for the first key below n that the schema s does not have. s comes from schemaOfType, and
// field is the path of n. The error has the key's line and the most similar known key.
// checkKeys does not follow aliases and merge keys; the JSON decoder in setPlanet checks the keys behind them.
func (x *expander) checkKeys(n *yaml.Node, field string, s *yamldoc.Schema) error {
	switch {
	case n.Kind == yaml.SequenceNode && s.Items != nil:
		for i, item := range n.Content {
			if err := x.checkKeys(item, fmt.Sprintf("%s[%d]", field, i), s.Items); err != nil {
				return err
			}
		}
	case n.Kind == yaml.MappingNode && s.Properties != nil:
		known := slices.Sorted(maps.Keys(s.Properties))
		for entry := range slices.Chunk(n.Content, 2) {
			key, value := entry[0], entry[1]
			if key.ShortTag() == "!!merge" {
				continue
			}
			path := yamldoc.Join(field, yamldoc.Short(key.Value))
			i := slices.IndexFunc(known, func(name string) bool { return strings.EqualFold(name, key.Value) })
			if i < 0 {
				want := cmp.Or(yamldoc.Nearest(key.Value, known, nil), "one of "+strings.Join(known, ", "))
				return x.errorf(key, "%s: unknown key; want %s", cli.Plain(path), want)
			}
			if err := x.checkKeys(value, path, s.Properties[known[i]]); err != nil {
				return err
			}
		}
	}
	return nil
}
