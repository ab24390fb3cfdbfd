package inventory

import (
	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// JSONSchema describes the inventory for editors.
func JSONSchema() *yamldoc.Schema {
	p := new(parser)
	return p.Schema(func(n *yaml.Node, _ string) { p.inventory(new(Inventory), n) }).OfFile("The inventory of kubeinit")
}
