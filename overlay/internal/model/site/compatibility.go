package site

// Compatibility lists the defaults that a gateway keeps from an earlier release, so that an upgrade does not change
// which hosts can reach each other. The zero value has the defaults of this release. A release that changes such
// a default adds a field here.
type Compatibility struct {
	// ExitUsesDefaultRoutes keeps the users of an exit away from the other routes of its host, such as a leased line.
	ExitUsesDefaultRoutes bool
	// ExitAddressesClosed keeps the users of an exit away from the ports that its host forwards for the whole internet.
	ExitAddressesClosed bool
	// RulesBypassExit lets a routing rule of the host exempt packets from the exit node.
	RulesBypassExit bool
	// TunnelAddressesStay keeps the packets from the tunnel address of an attached router within its site.
	TunnelAddressesStay bool
	// NoPublicNames stops the gateway from resolving public names for its LANs, unless it has an exit node or an upstream server.
	NoPublicNames bool
	// OnlyDNSRulesRefuse has the gateway answer the DNS queries of an organisation that the ACL denies everything else.
	OnlyDNSRulesRefuse bool
	// OwnPrefixesAreForeign has the import filter treat the prefixes of this gateway's organisation like all others.
	OwnPrefixesAreForeign bool
}

// Release04 has the defaults of release 0.4.0 and earlier.
var Release04 = Compatibility{
	ExitUsesDefaultRoutes: true,
	ExitAddressesClosed:   true,
	RulesBypassExit:       true,
	TunnelAddressesStay:   true,
	NoPublicNames:         true,
	OnlyDNSRulesRefuse:    true,
	OwnPrefixesAreForeign: true,
}
