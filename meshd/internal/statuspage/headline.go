package statuspage

import (
	"slices"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// maxHeadlineNames is as many names as a tab's title can show.
const maxHeadlineNames = 3

// outage names what is down although it should be up: a whole site, a gateway whose site still has another, or an attached router.
// It returns "" if nothing is down.
func outage(s ctl.Status) string {
	type site struct{ organisation, name string }
	siteIsUp := map[site]bool{{s.Self.Organisation, s.Self.Site}: true}
	for _, p := range s.Peers {
		if p.State == core.PeerUp {
			siteIsUp[site{p.Organisation, p.Site}] = true
		}
	}
	var sites, others []string
	for _, p := range s.Peers {
		switch {
		case !isMember(p) || p.Intermittent || p.State == core.PeerUp:
		case siteIsUp[site{p.Organisation, p.Site}]:
			others = append(others, "gateway "+p.Gateway)
		case !slices.Contains(sites, "site "+p.Site):
			sites = append(sites, "site "+p.Site)
		}
	}
	for _, a := range s.Attachments {
		switch {
		case a.State == attach.StateUp, a.Mode == attach.ModeWireGuard: // A phone is silent most of the time.
		case a.Mode == attach.ModeServer:
			others = append(others, "OpenVPN server "+a.Name)
		default:
			others = append(others, "router "+a.Name)
		}
	}
	if len(sites)+len(others) == 0 {
		return ""
	}
	return "Down: " + textfmt.List(append(sites, others...), maxHeadlineNames)
}
