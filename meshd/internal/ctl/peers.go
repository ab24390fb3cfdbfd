package ctl

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// CountPeers says how many other gateways have a working tunnel, and how many should.
func (s Status) CountPeers() (up, members int) {
	for _, peer := range s.Peers {
		if isUp(peer) {
			up++
		}
		if peer.State != core.PeerRevoked {
			members++
		}
	}
	return up, members
}

// ActiveGateway returns the gateway to which other sites send a local prefix, or "" if this gateway does not announce it.
func (s Status) ActiveGateway(prefix netip.Prefix) string {
	for _, r := range s.Routes {
		if r.Local && r.Prefix == prefix {
			return r.Carrier
		}
	}
	return ""
}

// Isolation looks for a cause at this site if no peer is up. It returns the first of these warnings that the status has:
// the uplink is down, revocations are lost, or the fallback to TLS does not work either (http-proxy, relay-address).
func (s Status) Isolation() (_ core.Finding, found bool) {
	if slices.ContainsFunc(s.Peers, isUp) {
		return core.Finding{}, false
	}
	for _, cause := range []check.Check{check.UplinkDown, check.RevocationsMissing, check.HTTPProxy, check.RelayAddress} {
		if i := slices.IndexFunc(s.Findings, func(f core.Finding) bool { return !f.Note && f.Check == cause }); i >= 0 {
			return s.Findings[i], true
		}
	}
	return core.Finding{}, false
}

// AnswersProbes reports whether a peer answers probes, even if its tunnel fails. Probes travel outside the tunnel.
func AnswersProbes(p core.PeerStatus) bool { return isUp(p) || p.Blocked || p.OneWay }

func isUp(p core.PeerStatus) bool { return p.State == core.PeerUp }

// isExpected reports whether a peer should always be up. An intermittent peer, such as a laptop, is down at times.
func isExpected(p core.PeerStatus) bool {
	return !p.Intermittent && p.State != core.PeerLeft && p.State != core.PeerRevoked
}

func (s Status) isOfOwnSite(p core.PeerStatus) bool {
	return p.Site == s.Self.Site && p.Organisation == s.Self.Organisation
}
