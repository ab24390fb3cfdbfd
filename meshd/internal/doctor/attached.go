package doctor

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// addAttachedEnds completes a trace whose source or destination is behind an attachment. The trace injects its packets at
// the tunnel's interface, so the packets pass even if the attached peer is not connected. addAttachedEnds therefore looks
// up each end in the status, and reports a peer that has no session.
func (r *Report) addAttachedEnds(s ctl.Status) {
	ends := []netip.Addr{r.Flow.To, r.Flow.From}
	if slices.ContainsFunc(r.Findings, func(f core.Finding) bool { return f.Check == check.AttachmentDown }) {
		ends = ends[1:] // the trace has reported the destination's attachment already, so only the source is left
	}
	for _, addr := range ends {
		a, prefix := attachmentOf(s.Attachments, addr)
		if !prefix.IsValid() || hasOtherRoute(s.Routes, addr, prefix) {
			continue // no attachment of this gateway gets the packets for addr
		}
		// The status lists an OpenVPN server, and also each connected client with its own prefixes.
		// So if the best match is the server itself, no connected client has the address.
		inPool := a.Mode == attach.ModeServer
		if inPool && slices.Contains(openvpn.Pool{Subnet: prefix}.Local(), addr) {
			continue // the server's own address
		}
		if inPool || a.State != attach.StateUp {
			r.addNoSession(noSession(s, a, addr), addr)
		} else if addr == r.Flow.To {
			r.addLastPacket(a)
		}
		isClientAddress := a.Mode == attach.ModeClient && prefix.IsSingleIP()
		if inPool || isClientAddress {
			r.recommendCertificate(s.Self.Site, a, addr)
		}
	}
}

// attachmentOf returns the attachment with the longest prefix for an address. Of equal prefixes, a connected peer wins.
func attachmentOf(attachments []attach.Status, addr netip.Addr) (best attach.Status, prefix netip.Prefix) {
	for _, a := range attachments {
		for _, p := range a.Prefixes {
			longer := p.Bits() > prefix.Bits()
			equalAndUp := p == prefix && a.State == attach.StateUp
			if p.Contains(addr) && (longer || equalAndUp) {
				best = a
				prefix = p
			}
		}
	}
	return best, prefix
}

// hasOtherRoute reports whether the packets for addr bypass the attachment that has the prefix attached. They do if the
// mesh has a more specific route, or routes the same prefix to another gateway.
func hasOtherRoute(routes []core.RouteStatus, addr netip.Addr, attached netip.Prefix) bool {
	return slices.ContainsFunc(routes, func(r core.RouteStatus) bool {
		longer := r.Prefix.Bits() > attached.Bits() && r.Prefix.Contains(addr)
		toOtherGateway := r.Prefix == attached && !r.Local
		return longer || toOtherGateway
	})
}

// noSession returns the finding that the peer with addr is not connected to attachment a. The finding is only a note if
// the flow may work all the same.
func noSession(s ctl.Status, a attach.Status, addr netip.Addr) core.Finding {
	f := core.Finding{
		Check: check.AttachmentDown,
		Cause: fmt.Sprintf("%v is within a prefix of %s, which is %s at %s", addr, a.Name, a.State, s.Self.Gateway),
		Fix:   "connect that peer; meshd status lists the connected peers, and meshd events shows refused and revoked OpenVPN clients",
		Note:  a.Mode == attach.ModeWireGuard && isMobile(a), // an idle WireGuard peer starts a handshake with its next packet
	}
	if a.Mode == attach.ModeServer {
		f.Cause = fmt.Sprintf("no connected client of the OpenVPN server %s on %s has the address %v", a.Name, s.Self.Gateway, addr)
	}
	sameSite := func(p core.PeerStatus) bool { return p.Site == s.Self.Site && p.Organisation == s.Self.Organisation }
	if len(peersUp(s, sameSite)) > 0 {
		f.Cause += "; the peer may be connected to another gateway of this site"
		f.Note = true
	}
	return f
}

// addNoSession puts the finding for an absent peer first. If that peer is the destination and the finding is a warning, it
// replaces the finding "no-answer", because it names the cause.
func (r *Report) addNoSession(absent core.Finding, addr netip.Addr) {
	if addr == r.Flow.To && !absent.Note {
		r.Findings = slices.DeleteFunc(r.Findings, func(f core.Finding) bool { return f.Check == check.NoAnswer })
	}
	r.Findings = slices.Insert(r.Findings, 0, absent)
}

// addLastPacket extends the finding "no-answer" with the time of the last packet from a, the attachment of the destination.
// The state "up" proves little, because the session of a dead peer stays up until a timeout.
func (r *Report) addLastPacket(a attach.Status) {
	if a.Heard.IsZero() {
		return
	}
	for i, f := range r.Findings {
		if f.Check == check.NoAnswer {
			r.Findings[i].Cause += fmt.Sprintf("; the flow goes to the attached peer %s, whose last packet arrived at %s", a.Name, a.Heard.Local().Format(time.DateTime))
			r.Findings[i].Fix = "check that " + a.Name + " runs, because the session of a dead peer stays up until a timeout; then " + f.Fix
		}
	}
}

// recommendCertificate extends the fix of "acl-denied": an ACL rule should name an OpenVPN client by its certificate,
// because a rule for a leased address also admits the next client with that address.
func (r *Report) recommendCertificate(site string, client attach.Status, addr netip.Addr) {
	_, name, _ := strings.Cut(client.Name, "/") // SERVER/COMMON-NAME, and /ADDRESS with duplicate names
	name, _, _ = strings.Cut(name, "/")
	name = cmp.Or(strings.ReplaceAll(name, " ", "_"), "COMMON-NAME")
	for i, f := range r.Findings {
		if f.Check == check.ACLDenied {
			r.Findings[i].Fix += fmt.Sprintf("; in your organisation's rules, write cert:%s/%s instead of %v, which another client can get", site, name, addr)
		}
	}
}
