package serverconf

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// Pulled is the effect of the options that the peer of a tunnel has pushed.
type Pulled struct {
	// Routes, Defaults and BlockLocal are as in core.HostTunnel.
	Routes, Defaults []core.TunnelRoute
	BlockLocal       netip.Addr
	// Refused has the options without which packets get another treatment than with OpenVPN.
	// Skipped has the other options that OpenVPN would have applied.
	Refused, Skipped []string
}

// negotiated are the pushed options that the handshake has settled.
var negotiated = []string{"cipher", "peer-id", "protocol-flags", "key-derivation", "tun-mtu"}

// Pull interprets the options that the peer of a tunnel has pushed.
func (s *Server) Pull(pushed []string) (p Pulled) {
	options := make([]Option, len(pushed))
	defaults := slices.Clone(s.Tunnel.routeDefaults)
	for i, line := range pushed {
		if words, _ := splitLine(line); len(words) > 0 {
			options[i] = Option{Name: words[0], Args: words[1:]}
		}
		if isRouteDefault(options[i]) { // also for the routes that were pushed before
			defaults = append(defaults, options[i])
		}
	}
	for i, o := range options {
		needsNoAction := pushed[i] == "" || isRouteDefault(o) || slices.Contains(negotiated, o.Name) || hasNoEffect(o.Name)
		var routes []core.TunnelRoute
		refused := false
		switch {
		case needsNoAction:
			continue
		case o.Name == "block-ipv6", o.Name == "client-nat", o.Name == "push-continuation": // the last marks a reply that was cut off
			refused = true
		case o.Name == "redirect-gateway", o.Name == "redirect-private":
			if s.redirect(&p, defaults, o) {
				continue
			}
			refused = true
		case (o.Name == "route" || o.Name == "route-ipv6") && len(o.Args) > 0:
			routes, refused = s.routesOf(defaults, o)
		}
		p.Routes = append(p.Routes, routes...)
		if refused {
			p.Refused = append(p.Refused, pushed[i])
		} else if len(routes) == 0 {
			p.Skipped = append(p.Skipped, pushed[i])
		}
	}
	return p
}

func isRouteDefault(o Option) bool {
	return (o.Name == "route-gateway" || o.Name == "route-metric") && len(o.Args) > 0
}

// routesOf reads one route as if the file had it.
func (s *Server) routesOf(defaults []Option, route Option) (_ []core.TunnelRoute, refused bool) {
	r := &reader{server: &Server{Version: s.Version, Interface: core.HostTunnel{Addresses: s.Interface.Addresses, Peer: s.Interface.Peer}}}
	r.options = append(slices.Clone(defaults), route)
	r.readRoutes()
	return r.server.Interface.Routes, len(r.Refusals) > 0
}

// redirect adds the effect of redirect-gateway or redirect-private to p. It reports false if IPv4 has no next hop.
//
// IPv4 gets the two routes of the flag def1 even without that flag, so that the host's default route outlasts a crash.
// hostnet.Facts.PlanTunnel finds out whether the peer is local, and bypass-dhcp and bypass-dns act only on Windows.
func (s *Server) redirect(p *Pulled, defaults []Option, o Option) bool {
	if slices.Contains(o.Args, "ipv6") {
		for _, prefix := range []string{"::/3", "2000::/4", "3000::/4", "fc00::/7"} { // do_init_route_ipv6_list
			routes, _ := s.routesOf(defaults, Option{Name: "route-ipv6", Args: []string{prefix}})
			p.Defaults = append(p.Defaults, routes...)
		}
	}
	if slices.Contains(o.Args, "!ipv4") {
		return true
	}
	for _, half := range []string{"0.0.0.0", "128.0.0.0"} {
		routes, _ := s.routesOf(defaults, Option{Name: "route", Args: []string{half, "128.0.0.0", "vpn_gateway", "0"}})
		if len(routes) == 0 {
			return false
		}
		if o.Name == "redirect-gateway" {
			p.Defaults = append(p.Defaults, routes...)
		}
		if slices.Contains(o.Args, "block-local") {
			p.BlockLocal = routes[0].Via
		}
	}
	return true
}
