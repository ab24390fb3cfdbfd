package daemon

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// serverFindings reports the settings of OpenVPN servers that do not have their intended effect. known are the prefixes of the mesh.
func (p *plan) serverFindings(self core.SelfStatus, known []netip.Prefix) (found []core.Finding) {
	reachable := slices.Concat(known, p.usable.Prefixes())
	for _, o := range p.usable.OpenVPN {
		if o.Server == nil {
			continue
		}
		for _, f := range slices.Concat(unreachablePushes(o.Server, self, reachable), unansweredDNS(o.Server, p.conf.DNS), editedClientDir(o.Server.Imported)) {
			f.Cause = fmt.Sprintf("OpenVPN server %s %s", o.Name, f.Cause)
			found = append(found, f)
		}
	}
	return found
}

// A server pushes routes to its clients, which then send the packets for those networks into the tunnel. The gateway can
// forward such packets to a prefix in reachable, and to the internet if it is an exit or uses an exit node.

// unreachablePushes reports the routes that a server pushes although this gateway cannot forward to their networks.
// Here and in the functions below, a cause has no subject, because serverFindings puts the server's name before it.
func unreachablePushes(s *conf.Server, self core.SelfStatus, reachable []netip.Prefix) (found []core.Finding) {
	hasExit := self.OffersExit || self.ExitNode != ""
	routes, internet := s.PushedRoutes()
	if internet && !hasExit {
		found = append(found, core.Finding{
			Check: check.OpenVPNPush, Cause: "pushes a default route, but this gateway has no exit, so those clients do not reach the internet",
			Fix: `add "offerExit: true", and run on an issuer: ` + finding.Command("meshd", "grants", "add", self.Gateway, "--exit"),
		})
	}
	for _, route := range routes {
		viaExit := hasExit && !route.Addr().IsPrivate()
		if conf.Covers(reachable, route) || viaExit {
			continue
		}
		f := core.Finding{
			Check: check.OpenVPNPush,
			Cause: fmt.Sprintf("pushes a route for %v, which no site announces, so clients do not reach that network", route),
			Fix:   "if the network is behind this gateway, run on an issuer: " + finding.Command("meshd", "grants", "add", self.Gateway, route.String()),
		}
		// A route of which a part is reachable may be a summary, such as 10.0.0.0/8, and gets only a note.
		if slices.ContainsFunc(reachable, route.Overlaps) {
			f.Note = true
			f.Cause = fmt.Sprintf("pushes the summary route %v, of which clients reach only the announced prefixes", route)
			f.Fix = "if further networks of that route are behind this gateway, add them with meshd grants add"
		} else if conf.Covers(self.Granted, route) {
			f.Fix = `add the prefix to "announce"`
		}
		found = append(found, f)
	}
	return found
}

// unansweredDNS reports the server's own addresses that it pushes as DNS servers although meshd does not listen there.
// The findings are only notes, because another DNS server of the host may answer.
func unansweredDNS(s *conf.Server, dns conf.DNS) (found []core.Finding) {
	for _, addr := range s.PushedAsDNS() {
		if !dns.Auto && !slices.Contains(dns.Listen, netip.AddrPortFrom(addr, conf.DNSPort)) {
			found = append(found, core.Finding{
				Check: check.OpenVPNPush, Note: true, Cause: fmt.Sprintf("pushes the DNS server %v, where meshd does not answer", addr),
				Fix: `unless another DNS server listens there, add "dns: {listen: auto}"`,
			})
		}
	}
	return found
}

// editedClientDir warns if OpenVPN's client-config-dir has changed since the import copied its settings into meshd.yaml.
// meshd does not apply that directory. A directory that is gone, or an entry that was not imported, gets no warning.
func editedClientDir(imported conf.ClientDir) []core.Finding {
	current, err := conf.ReadClientDir(imported.Path)
	switch {
	case current == imported || errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return []core.Finding{{
			Check: check.OpenVPNClients, Note: true, Cause: "cannot check its former client-config-dir for edits: " + err.Error(),
			Fix: `make the directory readable, or remove the key "imported"`,
		}}
	}
	return []core.Finding{{
		Check: check.OpenVPNClients, Cause: fmt.Sprintf("does not apply %s, which has changed since the import", imported.Path),
		Fix: fmt.Sprintf(`make the same change in "clients", set the digest of "imported" to %q, and reload`, current.Digest),
	}}
}
