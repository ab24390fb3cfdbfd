package conf

import (
	"cmp"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// acl reads the local ACL rules. It first checks each rule alone, so that a fault names the line of that rule. If all
// rules are valid, it checks the whole list against the size limit.
func (p *parser) acl(out *[]string) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		valid := true
		check := func(field string, rules ...string) {
			if err := core.CheckACL(rules); err != nil {
				// Split drops the number of the rule from the message, because the fault names the field.
				problem, want := inputerr.Split(err)
				p.Fault(field, cmp.Or(problem, "too many rules"), want)
				valid = false
			}
		}
		p.List(n, field, "a list of rules", maxAccept, func(n *yaml.Node, field string) {
			if rule, ok := p.Scalar(n, field, "a rule, such as: deny from org:kyoto-u to any tcp 22"); ok {
				check(field, rule)
				*out = append(*out, rule)
			}
		})
		if valid {
			check(field, *out...)
		}
	}
}
