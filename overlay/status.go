package overlay

import (
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// Status is a snapshot of a gateway's view of the mesh. Its JSON form is stable.
type Status struct {
	Version   int               `json:"version"` // of the JSON form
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

	HostRouted  []HostRoutedStatus  `json:"hostRouted,omitempty"`  // prefixes of other sites that this host routes itself
	Unreachable []UnreachableStatus `json:"unreachable,omitempty"` // prefixes that this host rejects; only with DeviceTUN
	Pools       []netip.Prefix      `json:"pools,omitempty"`       // the prefixes from which leaves get their addresses
	LeafSites   []LeafSiteStatus    `json:"leafSites,omitempty"`   // the sites of the known leaves
}

// Finding is something that is wrong with a gateway or its surroundings, with its fix. Its JSON form is stable.
type Finding struct {
	Check   string       `json:"check"`             // a name in docs/reference/doctor.md, such as "forwarding"
	Note    bool         `json:"note,omitempty"`    // it is not known to break anything; other findings are warnings
	Cause   string       `json:"cause"`             // one line for people, which may quote other gateways
	Fix     string       `json:"fix,omitempty"`     // what to do, unless Cause or Command says it
	Command string       `json:"command,omitempty"` // a shell command that fixes the problem
	Host    string       `json:"host,omitempty"`    // where to run Command; empty for this gateway
	Prefix  netip.Prefix `json:"prefix,omitzero"`   // the announced prefix of a finding of the check "lan"
}

// String returns the finding as a line of Status.Warnings.
func (f Finding) String() string {
	return core.Finding{Cause: f.Cause, Fix: f.Fix, Command: f.Command, Host: f.Host}.String()
}

// statusOf replaces each check by its name. Inside the gateway a check is a value that only its catalogue can make, whereas
// programs compare it with strings. That is the only reason why Status and Finding are no aliases.
func statusOf(s core.Status) Status {
	var findings []Finding
	for _, f := range s.Findings {
		findings = append(findings, Finding{
			Check: f.Check.String(), Note: f.Note, Cause: f.Cause, Fix: f.Fix, Command: f.Command, Host: f.Host, Prefix: f.Prefix,
		})
	}
	return Status{
		Version: s.Version, Time: s.Time, Mesh: s.Mesh, Self: s.Self, Peers: s.Peers, Routes: s.Routes,
		Conflicts: s.Conflicts, Refused: s.Refused, Warnings: s.Warnings, Findings: findings, Counters: s.Counters,
		HostRouted: s.HostRouted, Unreachable: s.Unreachable, Pools: s.Pools, LeafSites: s.LeafSites,
	}
}
