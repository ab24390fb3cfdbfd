package inventory

import (
	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// JSONSchema describes the inventory for editors.
func JSONSchema() *yamldoc.Schema {
	p := new(parser)
	s := p.Schema(func(n *yaml.Node, _ string) { p.inventory(new(Inventory), n) })
	return s.LinkKeys("kubeinit-inventory").OfFile("The inventory of kubeinit")
}

// optionsSchema accepts only the keys of a table, and describes the value of each key in words.
func optionsSchema(table []option) *yamldoc.Schema {
	keys := make(map[string]*yamldoc.Schema)
	for _, o := range table {
		keys[o.name] = &yamldoc.Schema{Description: o.kind.want}
	}
	return &yamldoc.Schema{Types: []string{"object", "null"}, AdditionalProperties: new(false), Properties: keys}
}
