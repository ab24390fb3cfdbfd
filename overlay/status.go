package overlay

import (
	"encoding/json"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/gossip"
	"github.com/planetmesh/planetmesh/overlay/internal/link"
	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/overlay/internal/portmap"
	"github.com/planetmesh/planetmesh/overlay/internal/stream"
)

// Status is a snapshot of what this gateway knows. Nobody changes it after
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
	Warnings  []string          `json:"warnings,omitempty"`  // what is degraded, with the cure
	Counters  map[string]uint64 `json:"counters"`            // refusals and drops by reason, since the start
}

// MeshStatus names the mesh.
type MeshStatus struct {
	Name string `json:"name"`
	ID   string `json:"id"`
}

// SelfStatus describes this gateway.
type SelfStatus struct {
	Gateway     string           `json:"gateway"`
	Site        string           `json:"site"`
	ID          string           `json:"id"`
	Overlay     netip.Addr       `json:"overlay"`
	Interface   string           `json:"interface,omitempty"`
	Datapath    Datapath         `json:"datapath,omitempty"`    // kernel, userspace or wireguard-go; missing without a TUN device
	DatapathWhy string           `json:"datapathWhy,omitempty"` // why it is that one
	Port        uint16           `json:"port"`
	MTU         int              `json:"mtu"`
	Endpoints   []netip.AddrPort `json:"endpoints"`
	Routes      []Route          `json:"routes"`
	Granted     []netip.Prefix   `json:"granted"`
	NotAfter    time.Time        `json:"notAfter"` // end of the certificate
	Started     time.Time        `json:"started"`
	Issuer      bool             `json:"issuer"`            // holds an issuing key
	Issuers     []string         `json:"issuers,omitempty"` // gateways that can renew its certificate
	Sequence    uint64           `json:"sequence"`          // of the own record

	// Organisation is missing for that of the founder.
	Organisation string `json:"organisation,omitempty"`

	// NAT is missing until somebody has answered over IPv4.
	NAT NATKind `json:"nat,omitempty"`

	// Drained says that other gateways of the site go first: see Mesh.SetDrained.
	Drained bool `json:"drained,omitempty"`

	// PortMapping says whether the router forwards the port; missing if it is not asked.
	PortMapping *PortMappingStatus `json:"portMapping,omitempty"`

	// Relaying is what this gateway passed on between others in the last minutes.
	Relaying []RelayStatus `json:"relaying,omitempty"`
}

// PortMappingStatus says how things stand with the router before this gateway.
type PortMappingStatus struct {
	Router   netip.Addr     `json:"router,omitzero"`   // the default gateway
	Method   string         `json:"method,omitempty"`  // pcp, nat-pmp or upnp; missing without a mapping
	External netip.AddrPort `json:"external,omitzero"` // at which others reach the port
	Until    time.Time      `json:"until,omitzero"`    // it is renewed before; missing: it does not end by itself
	Why      string         `json:"why,omitempty"`     // there is none
}

// PeerStatus describes another gateway.
type PeerStatus struct {
	Gateway       string           `json:"gateway"`
	Site          string           `json:"site"`
	ID            string           `json:"id"`
	Overlay       netip.Addr       `json:"overlay"`
	State         PeerState        `json:"state"`
	Path          netip.AddrPort   `json:"path,omitzero"`     // proven underlay address in use
	Relayed       bool             `json:"relayed,omitempty"` // through another gateway, which is at Path
	Relay         string           `json:"relay,omitempty"`   // name of that gateway
	TLS           bool             `json:"tls,omitempty"`     // over TCP, because no UDP comes through
	RTT           time.Duration    `json:"rttNanos,omitempty"`
	Loss          float64          `json:"loss"`                   // of recent probes, 0…1
	MTU           int              `json:"mtu,omitempty"`          // longest packet for its site; missing: nothing long was sent yet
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

	// PostQuantum says that a secret of ML-KEM-768 is in the keys of the WireGuard session.
	PostQuantum bool `json:"postQuantum,omitempty"`
	// Organisation is missing for that of the founder.
	Organisation string `json:"organisation,omitempty"`
}

// PeerState is how things stand with a peer; the values are stable.
type PeerState string

// The states of a peer.
const (
	PeerKnown       PeerState = "known"       // its record is stored, no path was proven since the start
	PeerUp          PeerState = "up"          // it answers probes
	PeerUnreachable PeerState = "unreachable" // it answered once; its routes stay installed
	PeerLeft        PeerState = "left"        // it left the mesh
	PeerExpired     PeerState = "expired"     // its certificate is over
	PeerRevoked     PeerState = "revoked"     // its certificate was withdrawn
)

// RouteStatus says how a prefix is reached.
type RouteStatus struct {
	Prefix  netip.Prefix `json:"prefix"`
	Site    string       `json:"site"`
	Gateway string       `json:"gateway"`
	Local   bool         `json:"local,omitempty"`   // announced by this gateway
	Standby []string     `json:"standby,omitempty"` // other gateways of the site that offer it, best first
	// Carrier is the gateway that other sites send the prefix to, as far as this one
	// can tell: for a prefix that it shares with another one of its site, who has the
	// address of the LAN's router should follow it. See Mesh.Carrier.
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
}

// overview puts together what every part knows. It changes nothing.
type overview struct {
	*board
	cfg       Config
	datapath  datapath
	self      *self
	registry  *registry
	roster    *roster
	publisher *publisher
	control   *control
	started   time.Time
	issuing   func() bool
	protects  func(_ GatewayID, handshake time.Time) bool
	nat       func() NATKind
	mapping   func() (_ portmap.State, asked bool)

	port    *link.Port
	prover  *path.Prover
	streams *stream.Transport
	gossip  *gossip.Gossip
}

func (o *overview) status() Status {
	c := o.self.certificate()
	s := Status{
		Version: StatusVersion,
		Time:    o.self.now(),
		Mesh:    MeshStatus{Name: o.self.root.Genesis.Name, ID: o.self.mesh.String()},
		Self: SelfStatus{
			Gateway: c.Gateway, Site: c.Site, ID: o.self.id.String(), Overlay: o.self.overlay, Organisation: o.self.current.Load().Delegation.Organisation,
			Port: o.port.LocalPort(), MTU: o.cfg.MTU, Granted: o.self.granted(), NotAfter: c.NotAfter,
			Started: o.started, Issuer: o.issuing(), Issuers: namesOf(o.registry.issuers()),
		},
		Peers:    []PeerStatus{},
		Counters: make(map[string]uint64),
	}
	if o.cfg.Device == DeviceTUN {
		s.Self.Interface = o.control.device.Name()
		s.Self.Datapath, s.Self.DatapathWhy = o.datapath.kind, o.datapath.why
	}
	if s.Self.Routes = o.publisher.announces(); o.publisher.ousted.Load() {
		s.Self.Routes = []Route{}
	}
	if own := o.publisher.own(); own != nil {
		s.Self.Endpoints = slices.Clone(own.Endpoints)
		s.Self.Sequence = own.Sequence
	}
	if m, asked := o.mapping(); asked {
		s.Self.PortMapping = &PortMappingStatus{Router: m.Gateway, Method: string(m.Method), External: m.External, Until: m.Until, Why: m.Why}
	}
	s.Self.Relaying, s.Self.NAT, s.Self.Drained = o.relayed(), o.nat(), o.control.lans.drained.Load()
	s.Peers = append(s.Peers, o.peers(s.Time)...)
	o.routes(&s)
	s.Warnings = o.report(s.Counters)
	for prefix, part := range map[string]map[string]uint64{
		"link":   numbers(o.port.Counters()),
		"path":   numbers(o.prover.Counters()),
		"stream": o.streams.Counters(),
		"gossip": o.gossip.Counters(),
	} {
		for k, v := range part {
			s.Counters[prefix+"."+k] = v
		}
	}
	s.Counters["record.equivocating-gateways"] = uint64(len(o.registry.book.Equivocations()))
	return s
}

// peers describes every other gateway with a stored record.
func (o *overview) peers(now time.Time) []PeerStatus {
	stats, last := o.control.device.Stats(), o.control.applied.Load()
	var out []PeerStatus
	records := o.registry.book.All()
	slices.SortFunc(records, byName)
	for _, r := range records {
		if r.ID == o.self.id {
			continue
		}
		c := r.Chain.Certificate
		p := PeerStatus{
			Gateway: c.Gateway, Site: c.Site, ID: r.ID.String(), Overlay: r.Overlay, State: PeerKnown, Organisation: r.Chain.Delegation.Organisation,
			Endpoints: r.Endpoints, Software: r.Software, Generation: c.Generation, Sequence: r.Sequence, NotAfter: c.NotAfter,
		}
		if path, ok := o.prover.Path(r.ID); ok {
			p.Path, p.RTT, p.Loss, p.LastSeen = o.roster.shown(path), path.RTT, path.Loss, path.Proven
			p.TLS = path.Way.IsLine()
			if path.MTU > 0 || path.Relay != (GatewayID{}) {
				p.MTU = innerMTU(o.cfg.MTU, path)
			}
			if p.Relayed = path.Relay != (GatewayID{}); p.Relayed {
				p.Relay = o.registry.nameOf(path.Relay)
			}
		}
		var proven, alive bool
		proven, alive, p.Since = o.roster.since(r.ID)
		switch {
		case alive && last != nil && last.has(r.ID):
			p.State = PeerUp
		case proven:
			p.State = PeerUnreachable
		}
		switch {
		case o.registry.revocations.Revoked(r.Chain):
			p.State = PeerRevoked
		case !r.ValidAt(now):
			p.State = PeerExpired
		case r.Left:
			p.State = PeerLeft
		}
		if st, ok := stats[r.WireGuard]; ok {
			p.RxBytes, p.TxBytes, p.LastHandshake = st.Rx, st.Tx, st.LastHandshake
			p.PostQuantum = o.protects(r.ID, st.LastHandshake)
		}
		out = append(out, p)
	}
	return out
}

// routes fills in routes, conflicts and refusals of the last applied state.
func (o *overview) routes(s *Status) {
	s.Routes = []RouteStatus{}
	for _, r := range s.Self.Routes {
		s.Routes = append(s.Routes, RouteStatus{Prefix: r.Prefix, Site: s.Self.Site, Gateway: s.Self.Gateway, Local: true, Why: o.control.lans.why(r.Prefix)})
	}
	last := o.control.applied.Load()
	if last == nil {
		return
	}
	for _, r := range last.desired.Routes {
		s.Routes = append(s.Routes, RouteStatus{Prefix: r.Prefix, Site: r.Site, Gateway: r.Name, Standby: r.Standby, Why: r.Why})
	}
	slices.SortFunc(s.Routes, func(a, b RouteStatus) int { return a.Prefix.Compare(b.Prefix) })
	for _, c := range last.desired.Conflicts {
		s.Conflicts = append(s.Conflicts, ConflictStatus{Prefix: c.Prefix, Winner: c.Winner, Loser: c.Loser, Reason: c.Reason})
	}
	for _, r := range last.desired.Refused {
		s.Refused = append(s.Refused, RefusedStatus{Prefix: r.Prefix, Gateway: r.Name, Reason: r.Reason})
	}
}

// numbers turns a struct of counters into the names of its JSON form.
func numbers(counters any) map[string]uint64 {
	out := make(map[string]uint64)
	if b, err := json.Marshal(counters); err == nil {
		_ = json.Unmarshal(b, &out)
	}
	return out
}
