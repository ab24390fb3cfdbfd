package conf

import (
	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// routing reads the key routing, which configures the exchange of routes with FRR or BIRD.
func (p *parser) routing(out *core.Routing) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		var distance int
		p.Mapping(n, field, `"redistribute:", "learn:", "priority:" and "distance:" below it`,
			yamldoc.Optional("redistribute", p.Bool(&out.Redistribute)),
			yamldoc.Optional("learn", p.Bool(&out.Learn)),
			yamldoc.Optional("priority", yamldoc.Number(&p.Reader, &out.Priority, 0, 65535)),
			yamldoc.Optional("distance", yamldoc.Number(&p.Reader, &distance, 0, core.MaxDistance)),
		)
		out.Distance = uint8(distance)
	}
}

// checkRouting reports settings below routing that would have no effect.
func (p *parser) checkRouting(c *Config) {
	switch r := c.Routing; {
	case r != core.Routing{} && c.Device != core.DeviceTUN:
		p.Fault("routing", "uses the kernel's routing table", `"device: tun"`)
	case r.Learn && c.Routes == nil:
		p.Fault("routing.learn", "has no effect while the whole grant is announced", `"announce:" with the networks that this gateway is connected to`)
	case r.Priority != 0 && !r.Learn:
		p.Fault("routing.priority", "is that of learned routes", `"learn: true", or the priority in announce`)
	}
}
