package daemon

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// A gateway must run to receive a wider grant, and a grant can shrink while the gateway runs. So a configured prefix that is
// not granted does not stop the gateway: the prefix is left out, with a warning, until the grant covers it.

// ungranted is a prefix of the configuration that the certificate does not grant.
type ungranted struct {
	prefix     netip.Prefix
	list, name string // the list (openvpn or wireguard) and the name of the attachment with the prefix; empty for "announce"
}

// grantedPart splits the prefixes of c by the grant. d has the routes and attachments with only their granted prefixes,
// and left has the other prefixes.
// An attachment that loses all its prefixes is left out, except for a server or a tunnel in place.
func grantedPart(c *conf.Config, granted []netip.Prefix) (d attach.Desired, left []ungranted) {
	// leaveOut reports whether p is not granted, and then adds p to left.
	leaveOut := func(p netip.Prefix, list, name string) bool {
		covered := conf.Covers(granted, p)
		if !covered {
			left = append(left, ungranted{p, list, name})
		}
		return !covered
	}
	// keepGranted replaces prefixes with the granted part, and reports whether their attachment is still usable.
	keepGranted := func(prefixes *[]netip.Prefix, list, name string) bool {
		hadNone := len(*prefixes) == 0
		*prefixes = slices.DeleteFunc(slices.Clone(*prefixes), func(p netip.Prefix) bool { return leaveOut(p, list, name) })
		return hadNone || len(*prefixes) > 0
	}
	d.Announce = slices.DeleteFunc(slices.Clone(c.Routes), func(r core.Route) bool { return leaveOut(r.Prefix, "", "") })
	for _, o := range c.OpenVPN {
		usable := keepGranted(&o.Prefixes, "openvpn", o.Name)
		if usable || o.Original() != nil {
			d.OpenVPN = append(d.OpenVPN, o)
		}
	}
	for _, w := range c.WireGuard {
		usable := keepGranted(&w.Prefixes, "wireguard", w.Name)
		if usable {
			d.WireGuard = append(d.WireGuard, w)
		}
	}
	return d, left
}

// addsUngranted returns an error if p has an ungranted prefix that old does not have. A reload is refused for that,
// because the prefix may be a typo that would replace an announced prefix.
func (p *plan) addsUngranted(old *plan) error {
	for _, u := range p.ungranted {
		if !slices.ContainsFunc(old.ungranted, func(o ungranted) bool { return o.prefix == u.prefix }) {
			return u.err(p.granted)
		}
	}
	return nil
}

func (u ungranted) err(granted []netip.Prefix) error {
	err := &core.GrantError{Prefix: u.prefix, Granted: granted}
	if u.name == "" {
		return err
	}
	return &attach.Error{List: u.list, Name: u.name, Err: err}
}

// warnings returns a warning for each ungranted prefix, with the command that grants the prefix.
func (p *plan) warnings(self core.SelfStatus) (found []core.Finding) {
	issuer := "an issuer" // where to run the command
	if self.Issuer {
		issuer = "" // on this host
	} else if len(self.Issuers) > 0 {
		issuer = self.Issuers[0]
	}
	for _, u := range p.ungranted {
		found = append(found, core.Finding{
			Check: check.PrefixNotGranted, Cause: fmt.Sprintf("%v; it is left out", u.err(p.granted)),
			Fix:     "grant it, or remove it from the configuration",
			Command: finding.Command("meshd", "grants", "add", self.Gateway, u.prefix.String()), Host: issuer,
		})
	}
	return found
}
