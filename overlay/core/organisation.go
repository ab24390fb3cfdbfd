package core

import "net/netip"

// Organisation is a part of a mesh with its own issuers (intermediate CAs), and the constraints on what they may
// certify. JSON-stable.
type Organisation struct {
	Name       string         `json:"name"`            // empty for the founder's, which has no constraints
	SitePrefix string         `json:"sitePrefix"`      // the start of all its site names
	Ranges     []netip.Prefix `json:"ranges"`          // the address ranges that contain its prefixes
	Relay      bool           `json:"relay,omitempty"` // its gateways may be permitted to relay
}

// FirstGateway is the first gateway of an organisation, which certifies itself. The fields are as in InitRequest.
type FirstGateway struct {
	Site, Gateway string
	Prefixes      []netip.Prefix
	Closed        bool
}
