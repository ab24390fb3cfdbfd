package conf

import (
	"net/netip"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// An exit is a gateway that forwards the internet traffic of other sites. The key offerExit makes this gateway an exit.
// The key exitNode names the exits that this gateway uses, and exitNetworks lists the prefixes that use them.

// maxExitNodes bounds the list of exitNode.
const maxExitNodes = 8

// exitNodes reads exitNode: one site, or a list of sites in the order of preference. The preferred site goes to first,
// and the other sites go to fallbacks.
func (p *parser) exitNodes(first *string, fallbacks *[]string) yamldoc.Read {
	const want = "SITE or ORGANISATION/SITE in lower case"
	seen := make(map[string]string)
	readSite := func(n *yaml.Node, field string) {
		var name string
		p.Matched(&name, want, qualifiedSite.MatchString)(n, field)
		switch {
		case name == "" || !p.Unique(seen, name, field, "each site once"): // Matched or Unique has reported the fault
		case *first == "":
			*first = name
		default:
			*fallbacks = append(*fallbacks, name)
		}
	}
	return func(n *yaml.Node, field string) {
		if n.Kind != yaml.SequenceNode {
			readSite(n, field)
			return
		}
		p.nonEmptyList(n, field, want+", or a list of them", maxExitNodes, readSite)
	}
}

func (p *parser) exitNetworks(out *[]netip.Prefix) yamldoc.Read {
	return p.prefixList(out, "a list of the prefixes that use the exit node")
}

func (p *parser) unencrypted(out *[]netip.Prefix) yamldoc.Read {
	return p.prefixList(out, "a list of the prefixes that may leave through an uplink unencrypted")
}

func (p *parser) prefixList(out *[]netip.Prefix, want string) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		p.nonEmptyList(n, field, want, maxRoutes, func(n *yaml.Node, field string) {
			if prefix, ok := p.Prefix(n, field); ok {
				*out = append(*out, prefix)
			}
		})
	}
}

// checkExit reports conflicts of offerExit, exitNode and exitNetworks with each other and with the device.
func (p *parser) checkExit(c *Config) {
	if c.OfferExit {
		p.needTable(c, "offerExit")
	}
	if len(c.ExitNetworks) > 0 {
		p.needTable(c, "exitNetworks")
	}
	switch {
	case c.ExitNode == "" && len(c.ExitNetworks) > 0 && !p.Broken("exitNode"):
		p.Fault("exitNetworks", "has no effect without exitNode", `"exitNode: SITE"`)
	case c.ExitNode == "": // the other cases are about exitNode
	case c.OfferExit:
		p.Fault("exitNode", "does not work with offerExit, because an exit sends through its own uplink", "only one of the two keys")
	case c.Device != core.DeviceNetstack:
		p.needTable(c, "exitNode")
	}
}
