package conf

import (
	"github.com/planetmesh/planetmesh/internal/yamldoc"
	"github.com/planetmesh/planetmesh/overlay"
)

func (p *parser) exitNode(out *string) yamldoc.Read {
	return p.Matched(out, "SITE or ORGANISATION/SITE in lower case", qualifiedSite.MatchString)
}

func (p *parser) checkExit(c *Config) {
	if c.OfferExit {
		p.needTable(c, "offerExit")
	}
	switch {
	case c.ExitNode == "":
	case c.OfferExit:
		p.Fault("exitNode", "does not work with offerExit, because an exit sends through its own uplink", "only one of the two keys")
	case c.Device != overlay.DeviceNetstack:
		p.needTable(c, "exitNode")
	}
}
