package names

import (
	"net/netip"
	"slices"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// An exit removes private addresses from its answers, so that it does not reveal its own LAN. But a public name may have
// a private address that the asking gateway reaches by its own routes. So a query to an exit lists those private
// networks. The exit then leaves addresses in those networks in its answer, if isPublished permits that.
const (
	// optionClientRoute is an EDNS option for local use (RFC 6891, section 9), with an address and a prefix length.
	optionClientRoute = dns.EDNS0LOCALSTART
	maxClientRoutes   = 32
)

// addClientRoutes adds an option for each private network to a query, which must have an OPT record.
func addClientRoutes(query *dns.Msg, networks []netip.Prefix) {
	private := cidr.Intersect(networks, site.Private)
	opt := query.IsEdns0()
	for _, p := range private[:min(len(private), maxClientRoutes)] {
		opt.Option = append(opt.Option, &dns.EDNS0_LOCAL{Code: optionClientRoute, Data: append(p.Addr().AsSlice(), byte(p.Bits()))})
	}
}

// clientRoutes returns the networks that addClientRoutes has added to a query.
func clientRoutes(query *dns.Msg) (routes []netip.Prefix) {
	opt := query.IsEdns0()
	if opt == nil {
		return nil
	}
	for _, option := range opt.Option[:min(len(opt.Option), maxClientRoutes)] {
		var p netip.Prefix
		if local, ok := option.(*dns.EDNS0_LOCAL); ok && local.Code == optionClientRoute && p.UnmarshalBinary(local.Data) == nil {
			routes = append(routes, p)
		}
	}
	return routes
}

// isPublished reports whether a private address in an answer comes from the public DNS, and so says nothing about the
// exit's site. That is the case if all upstream servers are on the internet, and neither they nor the address lie in a
// network of the exit. A member can claim any route, so the routes alone are no reason to reveal an address.
func isPublished(addr netip.Addr, exit *site.Model, upstream []netip.AddrPort) bool {
	atExit := func(a netip.Addr) bool {
		return cidr.CoveredBy(cidr.Host(exit.Map.ToLAN(a)), exit.HostNetworks) || exit.Locate(a).Kind != site.Elsewhere
	}
	internal := func(server netip.AddrPort) bool { return !site.IsInternet(server.Addr()) || atExit(server.Addr()) }
	return !atExit(addr) && !slices.ContainsFunc(upstream, internal)
}
