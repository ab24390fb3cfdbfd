package core

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/mtu"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// PeerStatus describes another gateway.
type PeerStatus struct {
	Gateway       string           `json:"gateway"`
	Site          string           `json:"site"`
	ID            string           `json:"id"`
	Overlay       netip.Addr       `json:"overlay"`
	State         PeerState        `json:"state"`
	Path          netip.AddrPort   `json:"path,omitzero"`     // validated underlay address in use
	Relayed       bool             `json:"relayed,omitempty"` // the path leads through a relay, whose address is Path
	Relay         string           `json:"relay,omitempty"`   // the name of the relay
	TLS           bool             `json:"tls,omitempty"`     // over TCP, because UDP or WireGuard is blocked
	RTT           time.Duration    `json:"rttNanos,omitempty"`
	Loss          float64          `json:"loss"`                   // of recent probes, 0…1
	MTU           int              `json:"mtu,omitempty"`          // path MTU inside the tunnel; missing until a large packet was sent
	Since         time.Time        `json:"since,omitzero"`         // when the peer entered State
	LastSeen      time.Time        `json:"lastSeen,omitzero"`      // last answered probe
	LastHandshake time.Time        `json:"lastHandshake,omitzero"` // of the WireGuard session
	RxBytes       uint64           `json:"rxBytes"`
	TxBytes       uint64           `json:"txBytes"`
	Endpoints     []netip.AddrPort `json:"endpoints"`
	Software      string           `json:"software,omitempty"`
	Generation    uint64           `json:"generation"` // of the certificate; rises with each renewal
	Sequence      uint64           `json:"sequence"`   // of the record; rises with each new record
	NotAfter      time.Time        `json:"notAfter"`   // when the certificate expires

	// Queue is the send queue for the peer; missing until a packet was sent, and if the data path has no queues.
	Queue *QueueStatus `json:"queue,omitempty"`

	// PathReason says why the path in use was chosen; missing if the peer does not answer and no PathRule applies.
	PathReason PathReason `json:"pathReason,omitempty"`
	// Blocked says that the peer answers probes, but that every path drops all WireGuard packets, or the large packets.
	Blocked bool `json:"blocked,omitempty"`
	// OneWay says that the peer answers probes, and reports that it has no tunnel to this gateway.
	// With Blocked or OneWay, State is PeerUnreachable.
	OneWay bool `json:"oneWay,omitempty"`
	// Paths are all validated paths, including the path in use.
	Paths []PathStatus `json:"paths,omitempty"`

	// Issuer says that the peer is an intermediate CA of its organisation.
	Issuer bool `json:"issuer,omitempty"`
	// Strict says that the peer has Config.Strict.
	Strict bool `json:"strict,omitempty"`
	// Relays says that the peer offers to relay between gateways without a direct path.
	Relays bool `json:"relays,omitempty"`
	// HasWarnings says that the peer answers, belongs to this organisation, and has warnings: see Mesh.PeerFindings.
	HasWarnings bool `json:"hasWarnings,omitempty"`
	// Ephemeral says that the peer is a member only while it runs, and is not listed afterwards.
	Ephemeral bool `json:"ephemeral,omitempty"`
	// Intermittent says that the peer is expected to be down at times. Such a peer is ephemeral, or is a laptop or
	// program that has only single addresses and is neither an issuer nor a relay.
	Intermittent bool `json:"intermittent,omitempty"`
	// Leaf says that the peer is a leaf, which is listed only during a session. A leaf lists gateways in the same way.
	Leaf bool `json:"leaf,omitempty"`
	// Metered says that the peer's uplink is paid by volume.
	Metered bool `json:"metered,omitempty"`
	// Cipher is the cipher with which packets are sent to the peer; missing before the first handshake.
	Cipher Cipher `json:"cipher,omitempty"`
	// PostQuantum says that the WireGuard session has a preshared key from ML-KEM-768.
	PostQuantum bool `json:"postQuantum,omitempty"`
	// Organisation is missing for the founder's organisation.
	Organisation string `json:"organisation,omitempty"`
}

// PeerState is the state of a peer; the values are stable.
type PeerState string

// The states of a peer.
const (
	PeerKnown       PeerState = "known"       // the peer's record is stored, but no path was validated since the start
	PeerUp          PeerState = "up"          // probes pass in both directions, and neither end sees WireGuard fail
	PeerUnreachable PeerState = "unreachable" // the peer has stopped answering, or its tunnel fails; its routes stay installed
	PeerLeft        PeerState = "left"        // the peer left the mesh
	PeerExpired     PeerState = "expired"     // the peer's certificate has expired
	PeerRevoked     PeerState = "revoked"     // the peer's certificate was revoked
)

// Trouble says why the peer is unreachable. The result is empty if the peer is up.
func (p PeerStatus) Trouble(now time.Time) string {
	switch {
	case p.Blocked:
		return "it answers probes, but WireGuard packets, or the large ones, do not pass"
	case p.OneWay:
		return "it answers probes, but has no tunnel to this gateway"
	}
	if p.PathReason == PathPinned && (p.State == PeerUnreachable || p.State == PeerKnown) {
		return "it does not answer on the paths that a rule in paths permits"
	}
	switch p.State {
	case PeerUp:
		return ""
	case PeerLeft:
		return "it left the mesh"
	case PeerRevoked:
		return "its certificate was revoked"
	case PeerExpired:
		if p.NotAfter.After(now) {
			return "its certificate is from a replaced root CA key, or has not begun"
		}
		return "its certificate ended " + p.NotAfter.Local().Format("2006-01-02 15:04 MST")
	case PeerUnreachable:
		text := "it does not answer"
		if !p.Since.IsZero() {
			text = "it has been unreachable for " + formatDuration(now.Sub(p.Since))
		}
		if p.Path.IsValid() {
			text += "; its last endpoint was " + p.Path.String()
		}
		return text
	}
	// The state is PeerKnown.
	if len(p.Endpoints) == 0 {
		return "it has not answered since this gateway started, and it names no address"
	}
	return "it has not answered since this gateway started, at " + textfmt.Abbreviate(p.Endpoints, 3, ", ", ", ")
}

// formatDuration formats a rounded duration: 12s, 5m0s, 1h30m.
func formatDuration(d time.Duration) string {
	if d < time.Hour {
		return max(d, 0).Round(time.Second).String()
	}
	return strings.TrimSuffix(d.Round(time.Minute).String(), "0s")
}

// peerStatuses describes every other gateway that has a record, with two exceptions. If either end is a leaf, the peer is
// listed only during a session. An ephemeral member is not listed after its membership has ended, and any other
// former member for at most a month.
func (m *Mesh) peerStatuses(now time.Time) []PeerStatus {
	stats := m.device.Stats()
	records := append(m.registry.All(), m.registry.Expired()...)
	out := make([]PeerStatus, 0, len(records))
	slices.SortFunc(records, peers.ByName)
	for _, r := range records {
		if r.ID == m.self.ID || !m.leaves.IsPeer(r) || m.registry.LongGone(r) {
			continue
		}
		if r.Chain.Certificate.Ephemeral && !m.registry.IsMember(r) {
			continue
		}
		p := m.peerStatus(r, now)
		if session, ok := stats[r.WireGuard]; ok {
			p.RxBytes = session.Rx
			p.TxBytes = session.Tx
			p.LastHandshake = session.LastHandshake
			p.PostQuantum = m.psk.Protects(r.ID, session.LastHandshake)
		}
		if !p.LastHandshake.IsZero() {
			p.Cipher = m.cipherTo(r.ID)
		}
		out = append(out, p)
	}
	return out
}

func (m *Mesh) cipherTo(id GatewayID) Cipher {
	if m.port.UsesAES(id) {
		return CipherAES256GCM
	}
	return CipherChaCha20Poly1305
}

// peerStatus describes a peer, except for its WireGuard session and its send queue.
func (m *Mesh) peerStatus(r *record.Record, now time.Time) PeerStatus {
	c := r.Chain.Certificate
	p := PeerStatus{
		Gateway:      c.Gateway,
		Site:         c.Site,
		ID:           r.ID.String(),
		Overlay:      r.Overlay,
		State:        PeerKnown,
		Organisation: r.Chain.Delegation.Organisation,
		Endpoints:    r.Endpoints,
		Software:     r.Software,
		Generation:   c.Generation,
		Sequence:     r.Sequence,
		NotAfter:     c.NotAfter,
		Ephemeral:    c.Ephemeral,
		Intermittent: m.registry.Intermittent(r),
		Leaf:         c.Leaf,
		Issuer:       m.registry.IsIssuer(r),
		Strict:       r.Capabilities&record.Strict != 0,
		Metered:      r.Capabilities&record.Metered != 0,
		Relays:       peers.RelaysFor(r, m.self.Chain()),
	}
	m.addCurrentPath(&p, r)
	m.addPaths(&p, r.ID)
	m.addPeerState(&p, r, now)
	announcesWarnings := r.Capabilities&record.HasWarnings != 0
	answers := p.State == PeerUp || p.Blocked || p.OneWay
	p.HasWarnings = answers && announcesWarnings && !c.Ephemeral && m.registry.SameOrganisation(r)
	return p
}

// addCurrentPath fills in the path in use, if the peer has a path.
func (m *Mesh) addCurrentPath(p *PeerStatus, r *record.Record) {
	current, ok := m.prober.Path(r.ID)
	if !ok {
		return
	}
	p.Path = m.peers.NextHop(current)
	p.RTT = current.RTT
	p.Loss = current.Loss
	p.LastSeen = current.Validated
	p.TLS = current.Via.IsTLS()
	p.Relayed = !current.Relay.IsZero()
	if p.Relayed {
		p.Relay = m.registry.NameOf(current.Relay)
	}
	if current.MTU > 0 || p.Relayed { // the MTU was measured, or the relay's header is known to lower it
		p.MTU = mtu.Inner(m.cfg.MTU, current)
	}
}

// addPeerState fills in State and Since. The certificate and the record decide first, then the probes, and last the
// WireGuard tunnel. A peer that has never answered keeps PeerKnown. addPeerState reads LastSeen, which addCurrentPath sets.
func (m *Mesh) addPeerState(p *PeerStatus, r *record.Record, now time.Time) {
	validated, alive, since := m.peers.Liveness(r.ID)
	p.Since = since
	switch {
	case m.db.Revocations.Revoked(r.Chain):
		p.State = PeerRevoked
	case !m.registry.ValidAt(r, now):
		p.State = PeerExpired
	case r.Left:
		p.State = PeerLeft
	case alive && m.peers.AnnouncedShutdown(r.ID, p.LastSeen): // the peer has announced its shutdown, before the probes show it
		p.State = PeerUnreachable
		p.Since = p.LastSeen
	case alive && m.reconciler.HasPeer(r.ID):
		m.addTunnelState(p, r.ID, now)
	case validated:
		p.State = PeerUnreachable
	}
}

// addTunnelState fills in the state of a peer that answers probes.
func (m *Mesh) addTunnelState(p *PeerStatus, id GatewayID, now time.Time) {
	tunnel := m.health.Tunnel(id)
	p.Blocked = tunnel.Blocked
	p.OneWay = tunnel.OneWay
	p.State = PeerUnreachable
	if tunnel.Works() {
		p.State = PeerUp
	}
	if !tunnel.Changed.IsZero() {
		// tunnel.Changed is by the system clock, and now is by Config.Now.
		p.Since = now.Add(-time.Since(tunnel.Changed))
	}
}
