package reconcile

import (
	"net/netip"
	"slices"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// ResolverFiles name the DNS servers of a Linux host. The second file has the servers behind the stub listener of
// systemd-resolved (systemd-resolved.service(8)).
var ResolverFiles = []string{"/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"}

// SetImports replaces the accept list.
func (c *Reconciler) SetImports(accept []meshtypes.Import) {
	c.mu.Lock()
	c.accept = slices.Clone(accept)
	c.mu.Unlock()
	c.Trigger()
}

// importFilter returns the filter that decides, for one pass, which prefixes of other sites this gateway routes. It combines
// the accept list, the imports in the organisation's document and the DNS servers of the host.
func (c *Reconciler) importFilter() engine.ImportFilter {
	c.mu.Lock()
	// Founder is the name of the organisation that created the mesh. Its certificates have an empty organisation name.
	f := engine.ImportFilter{Accept: c.accept, Founder: c.cfg.Self.Root.Genesis.Name, Strict: c.cfg.Strict}
	c.mu.Unlock()
	own := c.cfg.Self.Chain().Delegation
	f.Organisation = own.Organisation
	f.Ranges = own.Ranges // strict never refuses the address ranges of this gateway's organisation
	// The boundary is the part of the document that declares the default verdict and the imports.
	if b := c.cfg.Policies.Boundary(); b != nil && b.Imports != nil {
		f.Declared = []meshtypes.Import{} // an empty list accepts no route of another organisation, whereas nil accepts all
		for _, i := range b.Imports {
			if i.Prefix.IsValid() {
				f.Declared = append(f.Declared, i)
			}
		}
	}
	if !c.cfg.Host.Managed() {
		return f
	}
	// A prefix that contains a DNS server of the host is a risk, because its route would capture the host's queries.
	f.Resolvers = ReadResolvers(c.cfg.ResolverFiles)
	return f
}

// ReadResolvers returns the DNS servers in files that have the format of resolv.conf(5).
func ReadResolvers(files []string) (resolvers []netip.Addr) {
	for _, file := range files {
		conf, err := dns.ClientConfigFromFile(file)
		if err != nil { // then the host's resolver does not read it either
			continue
		}
		for _, server := range conf.Servers {
			if addr, err := netip.ParseAddr(server); err == nil {
				resolvers = append(resolvers, addr.Unmap())
			}
		}
	}
	return resolvers
}
