package conf

import (
	"fmt"
	"net/netip"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// snat reads the key snat. "true" becomes 0.0.0.0/0 and ::/0, and "false" leaves out empty.
func (p *parser) snat(out *[]netip.Prefix) yamldoc.Read {
	const want = "true, false, or a list of announced prefixes"
	return func(n *yaml.Node, field string) {
		switch {
		case n.Value == "true":
			*out = []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
		case !p.Keyword(n, "true", "false"):
			p.List(n, field, want, maxRoutes, func(n *yaml.Node, field string) {
				if prefix, ok := p.Prefix(n, field); ok {
					*out = append(*out, prefix)
				}
			})
		}
	}
}

// checkSNAT reports snat without the nftables table, and a mapped LAN that snat lists by its local prefix.
func (p *parser) checkSNAT(c *Config) {
	if len(c.SNAT) > 0 {
		p.needTable(c, "snat")
	}
	for _, m := range c.Map {
		if slices.Contains(c.SNAT, m.LAN) {
			p.Fault("snat", fmt.Sprintf("%v is mapped", m.LAN), m.Mesh.String()+", its prefix in the mesh")
		}
	}
}

// needTable reports a key that the gateway cannot put into effect without its nftables table.
func (p *parser) needTable(c *Config, key string) {
	if !c.hasTable() {
		p.Fault(key, "needs meshd's nftables table", `"device: tun"`)
	}
}

// hasTable reports whether a gateway that starts with c has its nftables table.
func (c *Config) hasTable() bool { return c.Device == core.DeviceTUN }
