package core

import (
	"encoding/json"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
)

// Status is a snapshot of this gateway's view of the mesh. The snapshot does not change after Mesh.Status has
// returned. Its JSON form is stable.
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

	// HostRouted are the prefixes of other sites that are not in Routes, and for which the host has a route of its own.
	HostRouted []HostRoutedStatus `json:"hostRouted,omitempty"`
	// Unreachable are the prefixes that this host rejects although no route of the mesh has them; only with DeviceTUN.
	Unreachable []UnreachableStatus `json:"unreachable,omitempty"`
	// Pools are the prefixes from which leaves get their addresses, and which are routed into the mesh.
	// LeafSites are the sites of the known leaves.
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

// StatusVersion is the version of the JSON form of Status. The version grows when a field changes its meaning or
// is removed.
const StatusVersion = 1

// Status returns a snapshot of this gateway's view of the mesh.
func (m *Mesh) Status() Status {
	// These calls update warnings, so they precede the reading of the warnings.
	m.checkPathRules()
	m.registry.WarnOfOldGateways()
	s := Status{
		Version:  StatusVersion,
		Time:     m.self.Now(),
		Mesh:     MeshStatus{Name: m.self.Root.Genesis.Name, ID: m.self.Mesh.String()},
		Self:     m.Self(),
		Warnings: m.report.Warnings(),
		Findings: m.report.Findings(),
		Counters: m.report.Counters(),
	}
	s.Peers = m.peerStatuses(s.Time)
	m.addRoutes(&s)
	m.addLeafSites(&s)
	m.addQueues(&s)
	m.addCounters(&s)
	return s
}

// addCounters adds the counters that the components keep themselves.
func (m *Mesh) addCounters(s *Status) {
	byComponent := map[string]map[string]uint64{
		"link":     counterMap(m.port.Counters()),
		"path":     counterMap(m.prober.Counters()),
		"datapath": wgdev.Drops(m.device),
		"stream":   m.streams.Counters(),
		"gossip":   m.gossip.Counters(),
		"budget":   m.control.Counters(),
	}
	for component, counters := range byComponent {
		for name, value := range counters {
			s.Counters[component+"."+name] = value
		}
	}
	// An equivocator is a gateway that has signed two records with one sequence number.
	s.Counters["record.equivocating-gateways"] = uint64(m.registry.Equivocators())
}

// addLeafSites fills in the sites of the known leaves.
func (m *Mesh) addLeafSites(s *Status) {
	// Each entry has the number of leaves at one site, and describes one of these leaves as an example.
	for _, site := range m.registry.LeafSites() {
		addrs := []netip.Addr{site.Overlay, site.Chain.Certificate.Address.Addr()}
		addrs = slices.DeleteFunc(addrs, func(a netip.Addr) bool { return !a.IsValid() })
		s.LeafSites = append(s.LeafSites, LeafSiteStatus{
			Site:         site.Chain.Certificate.Site,
			Organisation: site.Chain.Delegation.Organisation,
			Leaves:       site.Leaves,
			Example:      addrs,
		})
	}
}

// counterMap converts a struct of counters to a map whose keys are the JSON names of the fields.
func counterMap[T link.Counters | path.Counters](counters T) map[string]uint64 {
	out := make(map[string]uint64)
	if b, err := json.Marshal(counters); err == nil {
		_ = json.Unmarshal(b, &out)
	}
	return out
}
