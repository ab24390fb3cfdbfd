package overlay

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/mtu"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// Status is a snapshot of what this gateway knows. It does not change after
// Mesh.Status returned it. JSON-stable.
type Status struct {
	Version   int               `json:"version"`
	Time      time.Time         `json:"time"`
	Mesh      MeshStatus        `json:"mesh"`
	Self      SelfStatus        `json:"self"`
	Peers     []PeerStatus      `json:"peers"`               // ascending by site, then name
	Routes    []RouteStatus     `json:"routes"`              // ascending by prefix
	Conflicts []ConflictStatus  `json:"conflicts,omitempty"` // overlapping grants
	Refused   []RefusedStatus   `json:"refused,omitempty"`   // routes that are not installed here
	Warnings  []string          `json:"warnings,omitempty"`  // what is degraded, with the fix
	Findings  []Finding         `json:"findings,omitempty"`  // the warnings with their parts, and notes
	Counters  map[string]uint64 `json:"counters"`            // refusals and drops by reason, since the start

	// Unreachable are the prefixes that this host rejects although no route of the mesh has them; only with DeviceTUN.
	Unreachable []UnreachableStatus `json:"unreachable,omitempty"`
	// Pools are the prefixes that are routed into the mesh for leaves, and LeafSites the sites of the known leaves.
	Pools     []netip.Prefix   `json:"pools,omitempty"`
	LeafSites []LeafSiteStatus `json:"leafSites,omitempty"`
}

// MeshStatus names the mesh.
type MeshStatus struct {
	Name string `json:"name"`
	ID   string `json:"id"`
}

// LeafSiteStatus is a site that has leaves. Peers has only the leaves with a session.
type LeafSiteStatus struct {
	Site         string       `json:"site"`
	Organisation string       `json:"organisation,omitempty"`
	Leaves       int          `json:"leaves"`
	Example      []netip.Addr `json:"example"` // the overlay address of one leaf, and its address from a pool
}

// SelfStatus describes this gateway.
type SelfStatus struct {
	Gateway     string           `json:"gateway"`
	Site        string           `json:"site"`
	ID          string           `json:"id"`
	Overlay     netip.Addr       `json:"overlay"`
	Interface   string           `json:"interface,omitempty"`
	Datapath    Datapath         `json:"datapath,omitempty"`    // kernel, userspace or wireguard-go; missing without a TUN device
	DatapathWhy string           `json:"datapathWhy,omitempty"` // why that one was chosen
	Port        uint16           `json:"port"`
	MTU         int              `json:"mtu"`
	Endpoints   []netip.AddrPort `json:"endpoints"`
	Routes      []Route          `json:"routes"`
	Granted     []netip.Prefix   `json:"granted"`
	NotAfter    time.Time        `json:"notAfter"` // end of the certificate
	Started     time.Time        `json:"started"`
	Issuer      bool             `json:"issuer"`            // holds an intermediate CA key
	Issuers     []string         `json:"issuers,omitempty"` // gateways that can renew its certificate
	Sequence    uint64           `json:"sequence"`          // of this gateway's record

	// Map is Config.Map.
	Map PrefixMap `json:"map,omitempty"`

	// OffersExit says that this gateway forwards to the internet now.
	OffersExit bool `json:"offersExit,omitempty"`
	// ExitNode is Config.ExitNode, and ExitGateway its gateway that is in use; that is missing while there is none.
	ExitNode    string `json:"exitNode,omitempty"`
	ExitGateway string `json:"exitGateway,omitempty"`
	// ExitFamilies has "IPv4" and "IPv6" if this gateway, or else ExitGateway, forwards that family to the internet.
	ExitFamilies []string `json:"exitFamilies,omitempty"`
	// SNAT has the announced prefixes to which Config.SNAT applies.
	SNAT []netip.Prefix `json:"snat,omitempty"`
	// Domains are the DNS domains that this gateway is granted.
	Domains []string `json:"domains,omitempty"`

	// OffloadsOff names the offloads that Config.Offload or the kernel version has turned off.
	OffloadsOff []string `json:"offloadsOff,omitempty"`

	// CANotAfter is the end of the intermediate CA's delegation, under which the certificate is renewed.
	CANotAfter time.Time `json:"caNotAfter,omitzero"`

	// Organisation is missing for the founder's.
	Organisation string `json:"organisation,omitempty"`

	// Excluded is missing while this gateway is a member, as far as it knows.
	Excluded Exclusion `json:"excluded,omitempty"`
	// Ephemeral says that this gateway is a member only while it runs; see TicketRequest.
	Ephemeral bool `json:"ephemeral,omitempty"`
	// Leaf says that this member is a leaf, and Homes names the gateways that serve it now.
	Leaf  bool     `json:"leaf,omitempty"`
	Homes []string `json:"homes,omitempty"`

	// Address is the grant that it has from a pool; missing without one.
	Address netip.Addr `json:"address,omitzero"`

	// NAT is missing until a peer has answered over IPv4.
	NAT NATKind `json:"nat,omitempty"`

	// Metered is Config.Metered.
	Metered bool `json:"metered,omitempty"`
	// MeteredIgnoredBy names the peers of older releases, which send to a metered gateway as to any other.
	MeteredIgnoredBy []string `json:"meteredIgnoredBy,omitempty"`

	// Drained says that the other gateways of the site are preferred: see Mesh.SetDrained.
	Drained bool `json:"drained,omitempty"`

	// PortMapping says whether the router forwards the port; missing if it is not asked.
	PortMapping *PortMappingStatus `json:"portMapping,omitempty"`

	// Relays says that this gateway has the relay role, and that Config.Relaying does not turn it off.
	Relays bool `json:"relays,omitempty"`
	// Relaying is what this gateway relayed in the last minutes.
	Relaying []RelayStatus `json:"relaying,omitempty"`

	// Shaping is "auto" or a rate such as "47mbit"; missing without it.
	Shaping string `json:"shaping,omitempty"`
	// Queue is the send queues of all peers together; missing if the data path has none.
	Queue *QueueStatus `json:"queue,omitempty"`
}

// Exclusion says why a gateway is no member any more; the values are stable. Such a gateway announces nothing, and
// needs a new ticket and an empty store to return.
type Exclusion string

// The causes of an exclusion.
const (
	ExcludedRemoved  Exclusion = "removed"  // its certificate was revoked, or it has left
	ExcludedReplaced Exclusion = "replaced" // another machine runs with its name
)

// PortMappingStatus is the state of the port mapping on the NAT router in front of this gateway.
type PortMappingStatus struct {
	Router   netip.Addr     `json:"router,omitzero"`   // the default gateway
	Method   string         `json:"method,omitempty"`  // pcp, nat-pmp or upnp; missing without a mapping
	External netip.AddrPort `json:"external,omitzero"` // at which peers reach the port
	Until    time.Time      `json:"until,omitzero"`    // it is renewed before; missing: it does not end by itself
	Why      string         `json:"why,omitempty"`     // why there is no mapping, or why its last renewal failed
}

// PeerStatus describes another gateway.
type PeerStatus struct {
	Gateway       string           `json:"gateway"`
	Site          string           `json:"site"`
	ID            string           `json:"id"`
	Overlay       netip.Addr       `json:"overlay"`
	State         PeerState        `json:"state"`
	Path          netip.AddrPort   `json:"path,omitzero"`     // validated underlay address in use
	Relayed       bool             `json:"relayed,omitempty"` // through another gateway, which is at Path
	Relay         string           `json:"relay,omitempty"`   // name of that gateway
	TLS           bool             `json:"tls,omitempty"`     // over TCP, because UDP or WireGuard is blocked
	RTT           time.Duration    `json:"rttNanos,omitempty"`
	Loss          float64          `json:"loss"`                   // of recent probes, 0…1
	MTU           int              `json:"mtu,omitempty"`          // path MTU inside the tunnel; missing until a large packet was sent
	Since         time.Time        `json:"since,omitzero"`         // of the state
	LastSeen      time.Time        `json:"lastSeen,omitzero"`      // last answered probe
	LastHandshake time.Time        `json:"lastHandshake,omitzero"` // of the WireGuard session
	RxBytes       uint64           `json:"rxBytes"`
	TxBytes       uint64           `json:"txBytes"`
	Endpoints     []netip.AddrPort `json:"endpoints"`
	Software      string           `json:"software,omitempty"`
	Generation    uint64           `json:"generation"`
	Sequence      uint64           `json:"sequence"`
	NotAfter      time.Time        `json:"notAfter"`

	// Queue is the send queue for it; missing until a packet was sent, and if the data path has none.
	Queue *QueueStatus `json:"queue,omitempty"`

	// PathReason says why the path in use was chosen; missing if the peer does not answer and no PathRule applies.
	PathReason PathReason `json:"pathReason,omitempty"`
	// Blocked says that the peer answers probes, and that WireGuard packets pass on no path.
	Blocked bool `json:"blocked,omitempty"`
	// Paths are all that were validated, the one in use among them.
	Paths []PathStatus `json:"paths,omitempty"`

	// Issuer says that it is an intermediate CA of its organisation.
	Issuer bool `json:"issuer,omitempty"`
	// Relays says that it offers to relay between gateways without a direct path.
	Relays bool `json:"relays,omitempty"`
	// HasWarnings says that it is up, is of this organisation, and has warnings: see Mesh.PeerFindings.
	HasWarnings bool `json:"hasWarnings,omitempty"`
	// Ephemeral says that it is a member only while it runs, and is not listed afterwards.
	Ephemeral bool `json:"ephemeral,omitempty"`
	// Intermittent says that it may be down without a fault: it is ephemeral, or a laptop or program that has single
	// addresses only and is neither an issuer nor a relay.
	Intermittent bool `json:"intermittent,omitempty"`
	// Leaf says that it is a leaf, which is listed only during a session. A leaf lists gateways in the same way.
	Leaf bool `json:"leaf,omitempty"`
	// Metered says that its uplink is paid by volume.
	Metered bool `json:"metered,omitempty"`
	// PostQuantum says that the WireGuard session has a preshared key from ML-KEM-768.
	PostQuantum bool `json:"postQuantum,omitempty"`
	// Organisation is missing for the founder's.
	Organisation string `json:"organisation,omitempty"`
}

// PeerState is the state of a peer; the values are stable.
type PeerState string

// The states of a peer.
const (
	PeerKnown       PeerState = "known"       // its record is stored, no path was validated since the start
	PeerUp          PeerState = "up"          // it answers probes
	PeerUnreachable PeerState = "unreachable" // it answered once; its routes stay installed
	PeerLeft        PeerState = "left"        // it left the mesh
	PeerExpired     PeerState = "expired"     // its certificate has expired
	PeerRevoked     PeerState = "revoked"     // its certificate was revoked
)

// RouteStatus says how a prefix is reached.
type RouteStatus struct {
	Prefix  netip.Prefix `json:"prefix"`
	Site    string       `json:"site"`
	Gateway string       `json:"gateway"`
	Local   bool         `json:"local,omitempty"`   // announced by this gateway
	Standby []string     `json:"standby,omitempty"` // other gateways of the site that offer it, best first
	// MappedFrom are the prefixes that a local route has in the LAN: see Config.Map.
	MappedFrom []netip.Prefix `json:"mappedFrom,omitempty"`
	// Carrier is the active gateway: the one that other sites send the prefix to, as far as
	// this one can tell. In a redundant pair the LAN's router address (VRRP) should follow it.
	// See Mesh.Carrier.
	Carrier string `json:"carrier,omitempty"`
	Why     string `json:"why"`
}

// ConflictStatus names two overlapping grants of different sites.
type ConflictStatus struct {
	Prefix netip.Prefix `json:"prefix"`
	Winner string       `json:"winner"`
	Loser  string       `json:"loser"`
	Reason string       `json:"reason"`
}

// RefusedStatus names a route that another site announces and that is not
// installed here.
type RefusedStatus struct {
	Prefix  netip.Prefix `json:"prefix"`
	Gateway string       `json:"gateway"`
	Reason  string       `json:"reason"`
	Command string       `json:"command,omitempty"` // deletes the static route of this host that it collides with
	// Filtered says that Config.Accept, Config.Imports or Config.Strict refuses the route, and that nothing collides.
	Filtered bool `json:"filtered,omitempty"`
}

// UnreachableStatus names a prefix of another site that has an unreachable route here, so that packets for it do not
// follow the default route.
type UnreachableStatus struct {
	Prefix netip.Prefix `json:"prefix"`
	Site   string       `json:"site"`
	Reason string       `json:"reason"`
}

// RelayStatus is what this gateway relayed from one gateway to another in the last minutes.
type RelayStatus struct {
	From    string    `json:"from"`
	To      string    `json:"to"`
	Bytes   uint64    `json:"bytes"`
	Packets uint64    `json:"packets"`
	Last    time.Time `json:"last"`
}

// StatusVersion is the version of the JSON form of Status: it grows when a
// field changes its meaning or goes away.
const StatusVersion = 1

// NATKind is the kind of NAT in front of a gateway; the values are stable.
type NATKind string

// The kinds of NAT, as far as the addresses that peers report tell them apart.
const (
	NATNone      NATKind = "none"      // peers see its local address
	NATUnknown   NATKind = "unknown"   // there is a NAT; it takes two peers to tell its kind
	NATCone      NATKind = "cone"      // endpoint-independent mapping (RFC 4787): all peers see one address
	NATSymmetric NATKind = "symmetric" // endpoint-dependent mapping: peers behind NATs need a relay
)

// Trouble says why a gateway is unreachable; empty if it is up.
func (p PeerStatus) Trouble(now time.Time) string {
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
		return "its certificate ended " + p.NotAfter.Local().Format("2006-01-02 15:04 MST")
	case PeerUnreachable:
		text := "it does not answer"
		if !p.Since.IsZero() {
			text = "it has not answered for " + span(now.Sub(p.Since))
		}
		if p.Path.IsValid() {
			text += "; its last endpoint was " + p.Path.String()
		}
		return text
	}
	if len(p.Endpoints) == 0 {
		return "it has not answered since this gateway started, and it names no address"
	}
	return "it has not answered since this gateway started, at " + addresses(p.Endpoints)
}

// span formats a rounded duration: 12s, 5m0s, 1h30m.
func span(d time.Duration) string {
	if d < time.Hour {
		return max(d, 0).Round(time.Second).String()
	}
	return strings.TrimSuffix(d.Round(time.Minute).String(), "0s")
}

// addresses lists some endpoints.
func addresses(list []netip.AddrPort) string {
	const some = 3
	var words []string
	for _, e := range list[:min(len(list), some)] {
		words = append(words, e.String())
	}
	if more := len(list) - some; more > 0 {
		words = append(words, fmt.Sprintf("%d more", more))
	}
	return strings.Join(words, ", ")
}

// Status returns a snapshot of what this gateway knows.
func (m *Mesh) Status() Status {
	m.checkPathRules()
	s := Status{
		Version:  StatusVersion,
		Time:     m.self.Now(),
		Mesh:     MeshStatus{Name: m.self.Root.Genesis.Name, ID: m.self.Mesh.String()},
		Self:     m.Self(),
		Warnings: m.report.Warnings(),
		Counters: m.report.Counters(),
	}
	for _, f := range m.report.Findings() {
		s.Findings = append(s.Findings, publicFinding(f))
	}
	s.Peers = m.peerStatuses(s.Time)
	m.addRoutes(&s)
	m.addQueues(&s)
	for prefix, counters := range map[string]map[string]uint64{
		"link":     counterMap(m.port.Counters()),
		"path":     counterMap(m.prober.Counters()),
		"datapath": wgdev.Drops(m.device),
		"stream":   m.streams.Counters(),
		"gossip":   m.gossip.Counters(),
	} {
		for k, v := range counters {
			s.Counters[prefix+"."+k] = v
		}
	}
	s.Counters["record.equivocating-gateways"] = uint64(m.registry.Equivocators())
	return s
}

// Self returns Status().Self without Shaping and Queue, and without the cost of describing every peer and route.
func (m *Mesh) Self() SelfStatus {
	chain, own := m.self.Chain(), m.publisher.Own()
	c := chain.Certificate
	s := SelfStatus{
		Gateway: c.Gateway, Site: c.Site, ID: m.self.ID.String(), Overlay: m.self.Overlay, Organisation: chain.Delegation.Organisation,
		Port: m.port.LocalPort(), MTU: m.cfg.MTU, Endpoints: slices.Clone(own.Endpoints), Routes: m.Routes(), Granted: c.Prefixes(),
		NotAfter: c.NotAfter, Started: m.started, Issuer: m.membership.Issuer() != nil, Issuers: peers.Names(m.registry.Issuers()),
		Sequence: own.Sequence, NAT: NATKind(m.discovery.NAT()), Drained: m.lans.Drained(),
		Ephemeral: c.Ephemeral, Address: c.Address.Addr(), CANotAfter: chain.Delegation.NotAfter, Map: slices.Clone(m.cfg.Map),
	}
	model, exit := m.reconciler.Site(), m.reconciler.Desired().Exit
	s.OffersExit, s.ExitNode, s.ExitGateway = model.Self.Exit != 0, m.cfg.ExitNode, exit.Name
	s.ExitFamilies, s.SNAT, s.Domains = (model.Self.Exit | exit.Families).Names(), model.Masqueraded(), slices.Clone(c.Domains)
	s.Leaf, s.Homes = c.Leaf, append(s.Homes, convert(m.leaves.Homes(), m.registry.NameOf)...)
	s.Relays = m.publisher.Relays()
	if m.cfg.Device == DeviceTUN {
		s.Interface, s.Datapath, s.DatapathWhy = m.device.Name(), Datapath(m.datapath.Kind), m.datapath.Why
	}
	if s.Metered = m.cfg.Metered; s.Metered {
		s.MeteredIgnoredBy = peers.Names(slices.DeleteFunc(m.registry.Members(), func(r *record.Record) bool {
			return r.Capabilities&record.KnowsMetered != 0
		}))
	}
	if m.cfg.ListenPacket == nil {
		s.OffloadsOff = m.cfg.Offload.switches().Resolve().Names()
	}
	if s.Excluded = Exclusion(m.publisher.Exclusion()); s.Excluded != "" {
		s.Routes = []Route{}
	}
	if p, enabled := m.discovery.Mapping(); enabled {
		s.PortMapping = &PortMappingStatus{Router: p.Gateway, Method: string(p.Method), External: p.External, Until: p.Until, Why: p.Why}
	}
	for _, r := range m.port.RelayTraffic() {
		s.Relaying = append(s.Relaying, RelayStatus{From: m.registry.NameOf(r.From), To: m.registry.NameOf(r.To), Bytes: r.Bytes, Packets: r.Packets, Last: r.Last})
	}
	return s
}

// peerStatuses describes every other gateway that has a record.
func (m *Mesh) peerStatuses(now time.Time) []PeerStatus {
	stats, records := m.device.Stats(), m.registry.All()
	out := make([]PeerStatus, 0, len(records))
	slices.SortFunc(records, peers.ByName)
	for _, r := range records {
		c := r.Chain.Certificate
		if r.ID == m.self.ID || !m.leaves.IsPeer(r) || c.Ephemeral && !m.registry.IsMember(r) {
			continue
		}
		p := PeerStatus{
			Gateway: c.Gateway, Site: c.Site, ID: r.ID.String(), Overlay: r.Overlay, State: PeerKnown, Organisation: r.Chain.Delegation.Organisation,
			Endpoints: r.Endpoints, Software: r.Software, Generation: c.Generation, Sequence: r.Sequence, NotAfter: c.NotAfter, Ephemeral: c.Ephemeral,
		}
		p.Intermittent = m.registry.Intermittent(r)
		p.Leaf, p.Issuer, p.Metered = c.Leaf, m.registry.IsIssuer(r), r.Capabilities&record.Metered != 0
		if to, ok := m.prober.Path(r.ID); ok {
			p.Path, p.RTT, p.Loss, p.LastSeen, p.TLS = m.peers.NextHop(to), to.RTT, to.Loss, to.Proven, to.Via.IsTLS()
			if p.Relayed = !to.Relay.IsZero(); p.Relayed {
				p.Relay = m.registry.NameOf(to.Relay)
			}
			if to.MTU > 0 || p.Relayed {
				p.MTU = mtu.Inner(m.cfg.MTU, to)
			}
		}
		m.addPaths(&p, r.ID)
		var validated, alive bool
		validated, alive, p.Since = m.peers.Liveness(r.ID)
		switch {
		case m.registry.Revoked(r.Chain):
			p.State = PeerRevoked
		case !r.ValidAt(now):
			p.State = PeerExpired
		case r.Left:
			p.State = PeerLeft
		case alive && m.peers.StoppedSince(r.ID, p.LastSeen):
			p.State, p.Since = PeerUnreachable, p.LastSeen
		case alive && m.reconciler.HasPeer(r.ID):
			p.State = PeerUp
		case validated:
			p.State = PeerUnreachable
		}
		p.Relays = peers.Relays(r)
		p.HasWarnings = p.State == PeerUp && r.Capabilities&record.HasWarnings != 0 && !c.Ephemeral && m.registry.SameOrganisation(r)
		if st, ok := stats[r.WireGuard]; ok {
			p.RxBytes, p.TxBytes, p.LastHandshake = st.Rx, st.Tx, st.LastHandshake
			p.PostQuantum = m.psk.Protects(r.ID, st.LastHandshake)
		}
		out = append(out, p)
	}
	return out
}

// addRoutes fills in the routes, conflicts and refusals of the last applied state.
func (m *Mesh) addRoutes(s *Status) {
	s.Routes = []RouteStatus{}
	for _, r := range s.Self.Routes {
		s.Routes = append(s.Routes, RouteStatus{
			Prefix: r.Prefix, Site: s.Self.Site, Gateway: s.Self.Gateway, Local: true, Why: m.lans.Why(r.Prefix), MappedFrom: m.cfg.Map.mappedFrom(r.Prefix),
		})
	}
	desired := m.reconciler.Desired()
	facts := m.host.Facts()
	for _, r := range desired.Routes {
		if own, preferred := facts.Preferred(r.Prefix); preferred {
			r.Why = "backup: this host prefers " + own.String()
		}
		s.Routes = append(s.Routes, RouteStatus{Prefix: r.Prefix, Site: r.Site, Gateway: r.Name, Standby: r.Standby, Why: r.Why})
	}
	slices.SortFunc(s.Routes, func(a, b RouteStatus) int { return a.Prefix.Compare(b.Prefix) })
	s.Pools = slices.Clone(desired.Pools)
	for _, l := range m.registry.LeafSites() {
		addrs := slices.DeleteFunc([]netip.Addr{l.Overlay, l.Chain.Certificate.Address.Addr()}, func(a netip.Addr) bool { return !a.IsValid() })
		s.LeafSites = append(s.LeafSites, LeafSiteStatus{l.Chain.Certificate.Site, l.Chain.Delegation.Organisation, l.Leaves, addrs})
	}
	for _, u := range m.reconciler.Unreachable() {
		s.Unreachable = append(s.Unreachable, UnreachableStatus(u))
	}
	for _, c := range desired.Conflicts {
		s.Conflicts = append(s.Conflicts, ConflictStatus{Prefix: c.Prefix, Winner: c.Winner, Loser: c.Loser, Reason: c.Reason})
	}
	for _, r := range desired.Refused {
		refused := RefusedStatus{Prefix: r.Prefix, Gateway: r.Name, Reason: r.Reason, Filtered: r.Filtered}
		if with, collides := facts.Collision(r.Prefix); collides && with.Prefix == r.Prefix {
			refused.Command = with.DeleteCommand()
		}
		s.Refused = append(s.Refused, refused)
	}
}

// counterMap returns a struct of counters by the names of its JSON form.
func counterMap[T link.Counters | path.Counters](counters T) map[string]uint64 {
	out := make(map[string]uint64)
	if b, err := json.Marshal(counters); err == nil {
		_ = json.Unmarshal(b, &out)
	}
	return out
}
