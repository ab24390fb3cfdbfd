package core

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// PathReason says why the path to a peer was chosen; the values are stable.
type PathReason string

// The reasons for a path.
const (
	PathDirect       PathReason = "direct"         // it is the best direct path
	PathNoDirectPath PathReason = "no-direct-path" // no direct path answers
	PathPinned       PathReason = "pinned"         // a PathRule limits the choice
	PathBlocked      PathReason = "blocked"        // the preferred path passes probes and drops WireGuard packets
	PathLoss         PathReason = "loss"           // the preferred path loses many more packets
	PathLatency      PathReason = "latency"        // the preferred path has more than twice the latency
)

// PathStatus describes one validated path to a peer. JSON-stable.
type PathStatus struct {
	Kind    string         `json:"kind"`             // direct, second-port (direct, from another local UDP port), tls or relay
	Address netip.AddrPort `json:"address,omitzero"` // of the peer or the relay
	Relay   string         `json:"relay,omitempty"`  // name of the relay
	InUse   bool           `json:"inUse,omitempty"`
	State   string         `json:"state"` // up, down, blocked, lossy or slow
	RTT     time.Duration  `json:"rttNanos"`
	Loss    float64        `json:"loss"` // of recent probes, over the round trip, 0…1
}

var pathUses = []PathUse{"", PathUseAuto, PathUseDirect, PathUseRelay}

func validatePaths(rules []PathRule) error {
	var errs []error
	seen := make(map[string]bool, len(rules))
	for _, r := range rules {
		problem := ""
		switch {
		case r.To == "":
			problem = `want the name of a gateway or a site, or "*"`
		case seen[r.To]:
			problem = "want one rule for each name"
		case !slices.Contains(pathUses, r.Use):
			problem = fmt.Sprintf("use %q: want auto, direct or relay", r.Use)
		case r.Via != "" && r.Use != PathUseRelay:
			problem = "via: want it only with use relay"
		case r.Via == r.To:
			problem = "via: want another gateway"
		}
		seen[r.To] = true
		if problem != "" {
			errs = append(errs, fmt.Errorf("paths to %q: %s", r.To, problem))
		}
	}
	return errors.Join(errs...)
}

// traitsOf returns the properties that the prober needs from a peer's record.
func traitsOf(r *record.Record) path.Traits {
	c := r.Chain.Certificate
	return path.Traits{
		Gateway:      c.Gateway,
		Site:         c.Site,
		Metered:      r.Capabilities&record.Metered != 0,
		Leaf:         c.Leaf,
		ServesLeaves: r.Serves(),
		Previous:     r.Capabilities&record.ComparesContents == 0,

		LacksRelayRole: !peers.Relays(r),
	}
}

// A defect says that a path answers probes, but is slow, loses packets or drops WireGuard packets. avoidedReasons
// translates the defect of an avoided path into PeerStatus.PathReason, and defectStates a defect into PathStatus.State.
var (
	avoidedReasons = map[path.Defect]PathReason{path.Slow: PathLatency, path.Lossy: PathLoss, path.Blocked: PathBlocked}
	defectStates   = map[path.Defect]string{path.NoDefect: "up", path.Slow: "slow", path.Lossy: "lossy", path.Blocked: "blocked"}
)

// addPaths fills in the paths to a peer, and the reason for the one in use.
func (m *Mesh) addPaths(s *PeerStatus, id GatewayID) {
	p, _ := m.prober.Path(id)
	switch {
	case m.prober.RuleFor(id).Use != "":
		s.PathReason = PathPinned
	case !p.Alive: // no path works, so there is no choice to explain
	case p.Avoided != path.NoDefect: // the prober has passed over the preferred path because of this defect
		s.PathReason = avoidedReasons[p.Avoided]
	case p.Via.IsDirect():
		s.PathReason = PathDirect
	default:
		s.PathReason = PathNoDirectPath
	}
	for _, a := range m.prober.Addresses(id) {
		if !a.Validated {
			continue
		}
		ps := PathStatus{
			Kind: "direct", Address: m.peers.NextHop(path.Path{Via: a.Via, Relay: a.Relay}),
			InUse: a.InUse, State: defectStates[a.Defect], RTT: a.RTT, Loss: a.Loss,
		}
		switch {
		case a.Via.IsRelayed():
			ps.Kind, ps.Relay = "relay", m.registry.NameOf(a.Relay)
		case a.Via.IsTLS():
			ps.Kind = "tls"
		case a.Via.IsSecondPort():
			ps.Kind = "second-port"
		}
		if !a.Alive {
			ps.State = "down"
		}
		s.Paths = append(s.Paths, ps)
	}
}

// checkPathRules warns of rules that match no peer or no relay. Such a rule is not an error, because the gateway that it
// names may join later.
func (m *Mesh) checkPathRules() {
	m.report.WarnIf(check.Paths, "a rule in paths matches no peer or permits no path; correct it, unless the gateway has yet to join",
		m.prober.CheckRules())
}
