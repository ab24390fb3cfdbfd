package meshtypes

import (
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Names is what a gateway publishes below SITE.MESH.internal. The zero value publishes nothing.
//
// A site can also answer for granted domains. These are ordinary domains, such as corp.example, that an issuer has put
// into the gateway's certificate. Other sites send their queries for such a domain to this site, which asks Server.
type Names struct {
	// Hosts has an entry for each address of each name. Those outside the gateway's grant are left out, with a
	// warning in Status.
	Hosts []HostName
	// Server is a DNS server of this site, which this gateway queries for all other names of the site, for its granted
	// domains and for the reverse names of its grant. Zero means none.
	Server netip.AddrPort
	// BackupServers are queried if Server has no answer.
	BackupServers []netip.AddrPort
	// Domains are the granted domains that other sites may query. Empty means all of them, or none with Config.Strict.
	Domains []string
	// Gateway publishes the addresses of this gateway in its LANs under its name, beside its overlay address.
	Gateway bool
	// Upstream are the resolvers for names that are neither in the mesh nor in a granted domain. The gateway queries them
	// for the clients at this site, and as an exit node. Empty means the servers in /etc/resolv.conf.
	Upstream []netip.AddrPort
}

// HostName is a name with one of its addresses. JSON-stable, and sent between gateways.
type HostName struct {
	Name string     `json:"name"` // relative to the site, in lower case, at most 63 characters: "nas"
	Addr netip.Addr `json:"addr"`
}

// Validate says why h cannot be published.
func (h HostName) Validate() error {
	if wire.CheckName(h.Name) != nil {
		return inputerr.Value(fmt.Sprintf("name %.70q", h.Name), "up to 63 lower-case letters, digits and hyphens, in labels joined by dots")
	}
	if !h.Addr.IsGlobalUnicast() || h.Addr.Zone() != "" || h.Addr.Is4In6() {
		return inputerr.Value(fmt.Sprintf("address %.70q of %s", h.Addr, h.Name), "the routable address of one host")
	}
	return nil
}
