package meshtypes

import "net/netip"

// Route is a prefix that this gateway announces.
type Route struct {
	// Prefix is what lies behind this gateway: IPv4 or IPv6, masked.
	Prefix netip.Prefix `json:"prefix"`
	// Priority orders gateways of one site that announce the same prefix:
	// the lower value is preferred. Zero is the most preferred.
	Priority uint16 `json:"priority,omitempty"`
}

// Import is an entry of the import filter, with which a gateway limits the routes and DNS domains that it accepts from
// other sites. An entry has either a prefix or a domain.
//
// An empty filter accepts everything. A filter with any entry accepts only the domains that it lists. Routes are
// restricted only if an entry has a prefix. A filter with only 10.0.0.0/8 thus accepts the routes within that prefix and
// no domain. A filter with only corp.example accepts that domain and all routes.
type Import struct {
	// Prefix accepts the routes that lie within it.
	Prefix netip.Prefix `json:"prefix,omitzero"`
	// From is the organisation that must announce the routes; empty means any organisation. The founder's organisation has
	// the name of the mesh. If the grant of another organisation overlaps these routes, that grant does not win at this gateway.
	From string `json:"from,omitempty"`
	// Domain accepts the granted DNS domains that lie within it, in place of Prefix. It is in lower case, without the final dot.
	Domain string `json:"domain,omitempty"`
}
