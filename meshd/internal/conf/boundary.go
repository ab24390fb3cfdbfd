package conf

import (
	"regexp"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/yamldoc"
)

// qualifiedSite is the name of a site, optionally after that of its organisation.
var qualifiedSite = regexp.MustCompile(`^([a-z0-9][a-z0-9.-]{0,62}/)?[a-z0-9][a-z0-9.-]{0,62}$`)

func (p *parser) trustEphemeral(out *[]string) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		p.List(n, field, "a list of sites", maxAccept, func(n *yaml.Node, field string) {
			var site string
			p.Matched(&site, "SITE or ORGANISATION/SITE in lower case", qualifiedSite.MatchString)(n, field)
			*out = append(*out, site)
		})
	}
}
