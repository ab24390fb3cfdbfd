package metrics

import (
	"slices"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// The values of the label path.
const (
	pathDirect  = "direct"
	pathRelayed = "relayed"
	pathTLS     = "tls" // over TCP, to the peer or to a relay
	pathNone    = "none"
)

// pathOf returns the value of the label path, which says how a peer is reached.
func pathOf(p core.PeerStatus) string {
	switch {
	case p.State != core.PeerUp:
		return pathNone
	case p.TLS:
		return pathTLS
	case p.Relayed:
		return pathRelayed
	}
	return pathDirect
}

// addPeers exports the numbers of peers, and the series of each peer and of its paths.
func (fs *families) addPeers(s ctl.Status) {
	fs.addPeerCounts(s.Peers)
	var (
		info      = fs.gauge("peer_info", "Always 1; the labels describe a peer and the path to it.")
		up        = fs.gauge("peer_up", "1 if the tunnel to a peer works in both directions.")
		rtt       = fs.gauge("peer_rtt_seconds", "Smoothed round-trip time of the path to a peer that is up.")
		loss      = fs.gauge("peer_loss_ratio", "Recent loss on the path to a peer that is up, from 0 to 1.")
		received  = fs.counter("peer_received_bytes", "Bytes received from a peer through WireGuard.")
		sent      = fs.counter("peer_sent_bytes", "Bytes sent to a peer through WireGuard.")
		remaining = fs.gauge("peer_certificate_remaining_seconds", "Time until the certificate of a peer expires.")
		delay     = fs.gauge("peer_queue_delay_seconds", "Time that packets wait in the send queue for a peer.")
		dropped   = fs.counter("peer_queue_dropped_packets", "Packets that the send queue for a peer dropped.")
		rate      = fs.gauge("peer_shaping_rate_bytes_per_second", "Rate to which automatic shaping limits the traffic to a peer.")
		pathRTT   = fs.gauge("path_rtt_seconds", "Round-trip time of each path to a peer that has several.")
		pathLoss  = fs.gauge("path_loss_ratio", "Recent loss on each path to a peer that has several, from 0 to 1.")
	)
	for _, p := range members(s.Peers) {
		l := labels("peer", p.Gateway, "peer_site", p.Site, "peer_organisation", p.Organisation)
		info.set(1, with(l, "state", string(p.State), "path", pathOf(*p), "relay", p.Relay, "reason", string(p.PathReason),
			"software", p.Software, "ephemeral", trueIf(p.Ephemeral), "intermittent", trueIf(p.Intermittent), "blocked", trueIf(p.Blocked))...)
		up.set(oneIf(p.State == core.PeerUp), l...)
		if p.State == core.PeerUp {
			rtt.set(p.RTT.Seconds(), l...)
			loss.set(p.Loss, l...)
		}
		for i, path := range p.Paths {
			// Two samples must not have the same labels, so only the first of such paths is exported.
			sameLabels := func(q core.PathStatus) bool {
				return q.Kind == path.Kind && q.Address == path.Address && q.Relay == path.Relay
			}
			if len(p.Paths) > 1 && !slices.ContainsFunc(p.Paths[:i], sameLabels) {
				address, _ := path.Address.MarshalText() // never fails; empty without an address
				pathLabels := with(l, "kind", path.Kind, "address", string(address), "relay", path.Relay)
				pathRTT.set(path.RTT.Seconds(), pathLabels...)
				pathLoss.set(path.Loss, pathLabels...)
			}
		}
		received.set(float64(p.RxBytes), l...)
		sent.set(float64(p.TxBytes), l...)
		remaining.set(float64(p.NotAfter.Unix()-s.Time.Unix()), l...)
		if q := p.Queue; q != nil {
			delay.set(q.Delay.Seconds(), l...)
			dropped.set(float64(q.Drops), l...)
			if q.Rate > 0 {
				rate.set(float64(q.Rate)/8, l...)
			}
		}
	}
}

// addPeerCounts exports the number of peers for every possible combination of state and path. It includes the counts of
// zero, so that no time series appears or ends when a peer changes its state.
func (fs *families) addPeerCounts(peers []core.PeerStatus) {
	type class struct {
		state core.PeerState
		path  string
	}
	count := make(map[class]float64)
	for _, p := range peers {
		count[class{p.State, pathOf(p)}]++
	}
	f := fs.gauge("peers", "Other gateways, by state and path.")
	for _, c := range []class{
		{core.PeerUp, pathDirect}, {core.PeerUp, pathRelayed}, {core.PeerUp, pathTLS}, {core.PeerKnown, pathNone},
		{core.PeerUnreachable, pathNone}, {core.PeerExpired, pathNone}, {core.PeerLeft, pathNone}, {core.PeerRevoked, pathNone},
	} {
		f.set(count[c], labels("state", string(c.state), "path", c.path)...)
	}
}

// members returns the peers that get series of their own. It leaves out the peers that have left or were revoked.
// Labels must be unique, so of two machines with the same name, as after a replacement, it returns only one, and prefers
// the machine that is up.
func members(peers []core.PeerStatus) (out []*core.PeerStatus) {
	index := make(map[[3]string]int, len(peers)) // the position of each name in out
	for i := range peers {
		p := &peers[i]
		name := [3]string{p.Gateway, p.Site, p.Organisation}
		switch at, seen := index[name]; {
		case p.State == core.PeerLeft || p.State == core.PeerRevoked: // not a member
		case !seen:
			index[name] = len(out)
			out = append(out, p)
		case p.State == core.PeerUp:
			out[at] = p
		}
	}
	return out
}
