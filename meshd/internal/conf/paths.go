package conf

import (
	"regexp"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay/core"
)

const maxPathRules = 1024

// gatewayName is the name of a gateway or a site as certificates have it.
var gatewayName = regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{0,62}$`)

// paths reads the rules that pin or forbid direct and relayed paths.
func (p *parser) paths(n *yaml.Node, field string) (out []core.PathRule) {
	const wantTo = `the name of a gateway or a site in lower case, or "*" for all`
	first := map[string]string{}
	p.List(n, field, `a list of rules, each with "to:" and "use:"`, maxPathRules, func(n *yaml.Node, field string) {
		var rule core.PathRule
		p.Mapping(n, field, `"to:" and "use:"`,
			yamldoc.Required("to", `"to:" with `+wantTo, p.Matched(&rule.To, wantTo, func(name string) bool { return name == "*" || gatewayName.MatchString(name) })),
			yamldoc.Required("use", `"use:" with auto, direct or relay`,
				yamldoc.Word(&p.Reader, &rule.Use, core.PathUseAuto, core.PathUseDirect, core.PathUseRelay)),
			yamldoc.Optional("via", p.Matched(&rule.Via, "the name of a gateway in lower case", gatewayName.MatchString)),
		)
		switch {
		case rule.To == "" || rule.Use == "": // Mapping has reported the missing or invalid key
		case rule.Via != "" && rule.Use != core.PathUseRelay:
			p.Fault(field+".via", "names a relay, but the rule has use: "+string(rule.Use), `"use: relay", or no "via:"`)
		case rule.Via == rule.To:
			p.Fault(field+".via", rule.Via+" cannot be the relay to itself", "another gateway")
		case p.Unique(first, rule.To, field, "one rule for each name"):
			out = append(out, rule)
		}
	})
	return out
}
