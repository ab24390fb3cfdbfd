package command

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// meshGateways returns this gateway, followed by its peers that are not revoked.
func meshGateways(s ctl.Status) []core.PeerStatus {
	self := core.PeerStatus{
		Gateway: s.Self.Gateway, Site: s.Self.Site, ID: s.Self.ID, Organisation: s.Self.Organisation, Overlay: s.Self.Overlay,
		Issuer: s.Self.Issuer, Ephemeral: s.Self.Ephemeral,
	}
	return slices.Insert(filterPeers(s, func(p core.PeerStatus) bool { return p.State != core.PeerRevoked }), 0, self)
}

// resolver translates between the names of sites and gateways, so that a command takes either. For example, meshd issuer
// add lagos means the only gateway of the site lagos. If a name is both a site and a gateway, it means the kind that the
// command needs. An unknown name is returned unchanged, and the daemon refuses it.
type resolver struct {
	known []core.PeerStatus
	own   string // the organisation of this gateway
}

// meshResolver knows the gateways of a status.
func meshResolver(s ctl.Status) resolver { return resolver{meshGateways(s), s.Self.Organisation} }

// memberResolver knows the permanent members of an issuer, also those that have never run.
func memberResolver(members []core.Member) (r resolver) {
	for _, m := range members {
		if !m.Ephemeral {
			r.known = append(r.known, core.PeerStatus{Gateway: m.Gateway, Site: m.Site})
		}
	}
	return r
}

// gateways returns the gateways of the site with that name. For any other name, it returns just the name.
// A gateway of another organisation is given by its ID, because a gateway's name is unique only within its organisation.
func (r resolver) gateways(name string) (names []string) {
	for _, g := range r.known {
		switch {
		case g.Gateway == name:
			return []string{name}
		case g.Site != name: // g is unrelated
		case g.Organisation != r.own:
			names = append(names, g.ID)
		case !slices.Contains(names, g.Gateway):
			names = append(names, g.Gateway)
		}
	}
	if names == nil {
		return []string{name}
	}
	return names
}

// gateway is like gateways, for a command that acts on exactly one gateway. It refuses a site with several gateways.
func (r resolver) gateway(name string) (string, error) {
	names := r.gateways(name)
	if len(names) > 1 {
		return "", cli.Hint(fmt.Errorf("site %s has %d gateways", name, len(names)), "name one of them: "+abbreviate(names))
	}
	return names[0], nil
}

// site returns the site of the gateway with that name or ID. For any other name, it returns the name.
// A gateway of this organisation takes precedence. Without such a gateway, the name must be unique among the other
// organisations, or site returns an error.
func (r resolver) site(name string) (string, error) {
	var own, others []string
	for _, g := range r.known {
		switch {
		case g.Site == name:
			return name, nil
		case g.Gateway != name && g.ID != name: // g is unrelated
		case g.Organisation == r.own:
			own = []string{g.Site}
		default:
			others = append(others, g.Site)
		}
	}
	switch {
	case len(own) > 0:
		return own[0], nil
	case len(others) > 1:
		return "", cli.Hint(fmt.Errorf("%d organisations have a gateway %s", len(others), name), "name its site: "+abbreviate(others))
	case len(others) == 1:
		return others[0], nil
	}
	return name, nil
}

// isClientName reports whether a word names an OpenVPN client as the ACL or the status does: cert:SITE/NAME or SERVER/NAME.
var isClientName = regexp.MustCompile(`^(cert:|[a-zA-Z][\w-]*/[^/])`).MatchString

// attachedAddressHint is for a command that does not know the names of attached peers.
const attachedAddressHint = "for an OpenVPN client or another attached peer, type its address: meshd status on its gateway shows the address under PREFIXES"

func clientNameError(word string) error {
	return cli.Hint(cli.Usage(fmt.Errorf("%q: want the address of the client instead of its name", word)), attachedAddressHint)
}
