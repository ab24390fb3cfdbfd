package proxy

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
)

// Warnings returns the warnings for a gateway with device netstack: a proxy that other hosts can use without a password,
// announced networks that proxyLAN does not serve, and networks of proxyLAN that are not announced.
func Warnings(c *conf.Config, announced []netip.Prefix) (warnings []string) {
	if at := c.Proxies.Listen; at.IsValid() && !at.Addr().IsLoopback() && !c.Proxies.Auth.Required() {
		warnings = append(warnings, fmt.Sprintf("the proxy on %v has no authentication: every host that reaches it can use the mesh as this gateway; set \"proxyAuth:\"", at))
	}
	for _, p := range announced {
		if !p.IsSingleIP() && !slices.ContainsFunc(c.Proxies.LAN, p.Overlaps) {
			warnings = append(warnings, fmt.Sprintf("device netstack does not route, so the hosts of %v are unreachable; list the prefix in \"proxyLAN:\", or run meshd as root with --device tun --state %s", p, c.State))
		}
	}
	for _, p := range c.Proxies.LAN {
		if !slices.ContainsFunc(announced, p.Overlaps) {
			warnings = append(warnings, fmt.Sprintf("%v of \"proxyLAN:\" is not announced, so no site sends to it; grant it on an issuer with meshd grants add NAME %[1]v", p))
		}
	}
	return warnings
}
