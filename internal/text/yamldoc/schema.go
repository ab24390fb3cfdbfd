package yamldoc

import (
	"encoding/json"
	"slices"
	"strings"
)

// Schema is the part of JSON Schema (draft 7) that describes our files. The zero value accepts every value.
type Schema struct {
	Dialect     string   `json:"$schema,omitempty"`
	Title       string   `json:"title,omitempty"`
	Description string   `json:"description,omitempty"`
	Types       []string `json:"type,omitempty"`

	Enum    []json.RawMessage `json:"enum,omitempty"`
	Pattern string            `json:"pattern,omitempty"`
	Minimum *int              `json:"minimum,omitempty"`
	Maximum *int              `json:"maximum,omitempty"`

	MaxItems int     `json:"maxItems,omitempty"`
	Items    *Schema `json:"items,omitempty"`

	Required             []string           `json:"required,omitempty"`
	AdditionalProperties *bool              `json:"additionalProperties,omitempty"`
	Properties           map[string]*Schema `json:"properties,omitempty"`
	PatternProperties    map[string]*Schema `json:"patternProperties,omitempty"`

	AnyOf []*Schema `json:"anyOf,omitempty"`
	If    *Schema   `json:"if,omitempty"`
	Then  *Schema   `json:"then,omitempty"`
	Else  *Schema   `json:"else,omitempty"`
}

// OfFile returns s as the schema of a whole file.
func (s Schema) OfFile(title string) *Schema {
	s.Dialect = "http://json-schema.org/draft-07/schema#"
	s.Title = title
	return &s
}

// LinkKeys adds the address of a page of the reference to the description of each key of s, and returns s.
func (s *Schema) LinkKeys(page string) *Schema {
	address := "https://github.com/planetmesh/planetmesh/blob/main/docs/reference/" + page + ".md"
	for name, value := range s.Properties {
		value.Description = strings.TrimSpace(value.Description + "\n\nThe reference describes " + name + ": " + address)
	}
	return s
}

// Allow makes other an alternative for each value in or below s that an enumeration or a pattern restricts. A format that
// permits a reference to a parameter in place of any value, for example, passes the schema of such a reference.
func (s *Schema) Allow(other *Schema) {
	for _, child := range s.Properties {
		child.Allow(other)
	}
	for _, form := range s.AnyOf {
		form.Allow(other)
	}
	if s.Items != nil {
		s.Items.Allow(other)
	}
	if s.Enum != nil || s.Pattern != "" {
		own := *s
		*s = Schema{AnyOf: []*Schema{&own, other}}
	}
}

// Modeline returns the comment that points editors to the schema docs/schemas/NAME.json. Its syntax is that of
// yaml-language-server.
func Modeline(name string) string {
	return "# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/" + name + ".json\n"
}

// A Reader looks only at the text of a single value, and takes 5 and "5" alike. So the following schemas accept a value
// with and without quotes.

func textSchema(want string) *Schema {
	return &Schema{Description: want, Types: []string{"string", "number", "boolean"}}
}

func numberSchema(want string, low, high int) *Schema {
	return &Schema{Description: want, Types: []string{"integer", "string"}, Pattern: "^[-+]?[0-9]+$", Minimum: &low, Maximum: &high}
}

func choiceSchema(words []string) *Schema {
	if slices.Equal(words, []string{"true", "false"}) {
		return &Schema{Types: []string{"boolean", "string"}, Pattern: "^(true|false)$"}
	}
	s := new(Schema)
	for _, word := range words {
		quoted, _ := json.Marshal(word) // every string has an encoding
		s.Enum = append(s.Enum, quoted)
		if json.Valid([]byte(word)) { // a number, such as the version 1.2
			s.Enum = append(s.Enum, json.RawMessage(word))
		}
	}
	return s
}
