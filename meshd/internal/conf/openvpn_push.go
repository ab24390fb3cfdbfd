package conf

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// An OpenVPN server pushes options to a client when the client connects, such as "route 10.1.0.0 255.255.0.0" or
// "dhcp-option DNS 10.8.0.1". This file finds the routes and DNS servers in those options, so that meshd can check them.

// pushed returns every option that the server pushes to at least one client.
func (s *Server) pushed() []string {
	options := slices.Concat(s.Settings.Push, s.Settings.Others.Push)
	for _, c := range s.Settings.Clients {
		if !c.Disabled {
			options = append(options, c.Push...)
		}
	}
	return options
}

// PushedRoutes returns the prefixes that pushed options route into the tunnel, ascending. It leaves out default routes
// and their substitutes, such as 0.0.0.0/1 and 2000::/3. internet reports whether the server pushes such a route.
func (s *Server) PushedRoutes() (routes []netip.Prefix, internet bool) {
	for _, option := range s.pushed() {
		for _, p := range openvpn.RoutesOf(option) {
			switch {
			case strings.Contains(option, "net_gateway"): // the route bypasses the tunnel
			case p.Bits() <= 4:
				internet = true
			default:
				routes = append(routes, p.Masked())
			}
		}
	}
	slices.SortFunc(routes, netip.Prefix.Compare)
	return slices.Compact(routes), internet
}

// PushedAsDNS returns the server's own addresses that clients get as their DNS server.
func (s *Server) PushedAsDNS() (addrs []netip.Addr) {
	for _, subnet := range s.Pool.Subnets() {
		own := subnet.Addr().Next() // the server has the first address of each subnet
		namesOwnAsDNS := func(option string) bool {
			isDNS := strings.HasPrefix(option, "dhcp-option DNS") || strings.HasPrefix(option, "dns server ")
			return isDNS && slices.Contains(strings.Fields(option), own.String())
		}
		if slices.ContainsFunc(s.pushed(), namesOwnAsDNS) {
			addrs = append(addrs, own)
		}
	}
	return addrs
}
