package daemon

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay"
)

// A gateway must run to receive a wider grant, and a grant can shrink while it runs. So a configured prefix that is
// not granted does not stop it: the prefix is left out, with a warning, until the grant covers it.

// ungranted is a prefix of the configuration that the certificate does not grant.
type ungranted struct {
	prefix     netip.Prefix
	list, name string // the attachment that has it; empty for "announce"
}

// grantedPart returns the routes and attachments of c without the prefixes that are not granted. An attachment that
// has no other prefix is left out, except for a server in place.
func grantedPart(c *conf.Config, granted []netip.Prefix) (d attach.Desired, left []ungranted) {
	leaveOut := func(p netip.Prefix, list, name string) bool {
		covered := conf.Covers(granted, p)
		if !covered {
			left = append(left, ungranted{p, list, name})
		}
		return !covered
	}
	usable := func(prefixes *[]netip.Prefix, list, name string) bool {
		n := len(*prefixes)
		*prefixes = slices.DeleteFunc(slices.Clone(*prefixes), func(p netip.Prefix) bool { return leaveOut(p, list, name) })
		return n == 0 || len(*prefixes) > 0
	}
	d.Announce = slices.DeleteFunc(slices.Clone(c.Routes), func(r overlay.Route) bool { return leaveOut(r.Prefix, "", "") })
	for _, o := range c.OpenVPN {
		if usable(&o.Prefixes, "openvpn", o.Name) || o.InPlace() {
			d.OpenVPN = append(d.OpenVPN, o)
		}
	}
	for _, w := range c.WireGuard {
		if usable(&w.Prefixes, "wireguard", w.Name) {
			d.WireGuard = append(d.WireGuard, w)
		}
	}
	return d, left
}

// addsUngranted refuses a reload that brings a prefix without a grant: it may be a typo for one that is announced.
func (p *plan) addsUngranted(old *plan) error {
	for _, u := range p.ungranted {
		if !slices.ContainsFunc(old.ungranted, func(o ungranted) bool { return o.prefix == u.prefix }) {
			return u.err(p.granted)
		}
	}
	return nil
}

func (u ungranted) err(granted []netip.Prefix) error {
	err := &overlay.GrantError{Prefix: u.prefix, Granted: granted}
	if u.name == "" {
		return err
	}
	return &attach.Error{List: u.list, Name: u.name, Err: err}
}

func (p *plan) warnings(self overlay.SelfStatus) (found []overlay.Finding) {
	issuer := "an issuer"
	if self.Issuer {
		issuer = ""
	} else if len(self.Issuers) > 0 {
		issuer = self.Issuers[0]
	}
	for _, u := range p.ungranted {
		found = append(found, overlay.Finding{
			Check: "prefix-not-granted", Cause: fmt.Sprintf("%v; it is left out", u.err(p.granted)),
			Fix:     "grant it, or remove it from the configuration",
			Command: finding.Command("meshd", "grants", "add", self.Gateway, u.prefix.String()), Host: issuer,
		})
	}
	return found
}
