package conf

import (
	"regexp"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/yamldoc"
)

var acknowledgement = regexp.MustCompile(`^[a-z][a-z0-9-]*( \S.*)?$`)

// acknowledged reads the findings that the operator has accepted.
func (p *parser) acknowledged(out *[]string) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		p.List(n, field, "a list of findings", maxAccept, func(n *yaml.Node, field string) {
			var entry string
			p.Matched(&entry, "the name of a check as meshd doctor prints it, optionally followed by words of its cause", acknowledgement.MatchString)(n, field)
			*out = append(*out, entry)
		})
	}
}
