package conf

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// acknowledgement matches an entry of the key acknowledged: the name of a check, optionally followed by words of its cause.
var acknowledgement = regexp.MustCompile(`^[a-z][a-z0-9-]*( \S.*)?$`)

// acknowledged reads the findings that the operator has accepted.
func (p *parser) acknowledged(out *[]string) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		p.List(n, field, "a list of findings", maxAccept, func(n *yaml.Node, field string) {
			var entry string
			p.Offer(n, check.Catalogue().Names()...)
			p.Matched(&entry, "the name of a check as meshd doctor prints it, optionally followed by words of its cause", acknowledgement.MatchString)(n, field)
			p.warnOfUnknownCheck(entry, field)
			*out = append(*out, entry)
		})
	}
}

// warnOfUnknownCheck warns if an entry names a check that this release does not have. That is no fault, because a file
// that an earlier release has accepted must still start a gateway.
func (p *parser) warnOfUnknownCheck(entry, field string) {
	name, _, _ := strings.Cut(entry, " ")
	known := check.Catalogue().Names()
	if name == "" || slices.Contains(known, name) {
		return
	}
	want := cmp.Or(yamldoc.Nearest(name, known, nil), "a name that meshd doctor prints; docs/reference/doctor.md lists the names")
	p.Warn(field, "no check has the name "+yamldoc.Quote(name), want)
}
