package facts

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh/meshstatus"
)

// Mesh is the part of meshd's status that concerns a cluster. Site, Gateway, MTU and Announced describe this host's
// meshd, and Announced are the prefixes that it announces to the other sites.
type Mesh struct {
	// Name and ID are those of the whole mesh.
	Name      string         `json:"name,omitempty"`
	ID        string         `json:"id,omitempty"`
	Site      string         `json:"site"`
	Gateway   string         `json:"gateway"`
	MTU       int            `json:"mtu,omitempty"`
	Announced []netip.Prefix `json:"announced,omitempty"`
	Routes    []MeshRoute    `json:"routes,omitempty"`
	// Interface is the name of meshd's network interface.
	Interface string `json:"interface,omitempty"`
	// Standby are the announced prefixes for which another gateway of the site is active.
	Standby []netip.Prefix `json:"standby,omitempty"`
	Peers   []MeshPeer     `json:"peers,omitempty"`
	// Excluded says why this host is no longer a member of the mesh. It is empty for a member.
	Excluded string `json:"excluded,omitempty"`
}

// MeshRoute is a prefix of another site.
type MeshRoute struct {
	Prefix netip.Prefix `json:"prefix"`
	Site   string       `json:"site"`
}

// MeshPeer is another gateway.
type MeshPeer struct {
	Gateway string        `json:"gateway"`
	Site    string        `json:"site"`
	State   string        `json:"state"`
	Relayed bool          `json:"relayed,omitempty"`
	RTT     time.Duration `json:"rttNanos,omitempty"`
}

// parseMesh parses the output of "meshd status --json".
func parseMesh(data []byte) (*Mesh, error) {
	s, err := meshstatus.Decode(data)
	if err != nil {
		return nil, fmt.Errorf("status of meshd: %w", err)
	}
	if s.Version != 1 {
		return nil, fmt.Errorf("status of meshd has version %d, want 1", s.Version)
	}
	m := &Mesh{Name: s.Mesh.Name, ID: s.Mesh.ID, Site: s.Self.Site, Gateway: s.Self.Gateway, MTU: s.Self.MTU, Excluded: s.Self.Excluded}
	m.Interface = s.Self.Interface
	for _, p := range s.Peers {
		m.Peers = append(m.Peers, MeshPeer(p))
	}
	for _, r := range s.Self.Routes {
		m.Announced = append(m.Announced, r.Prefix)
	}
	// A local route is a prefix of this site, and its Carrier is the gateway that is active for the prefix.
	for _, r := range s.Routes {
		if !r.Local {
			m.Routes = append(m.Routes, MeshRoute{Prefix: r.Prefix, Site: r.Site})
		} else if r.Carrier != "" && r.Carrier != m.Gateway {
			m.Standby = append(m.Standby, r.Prefix)
		}
	}
	return m, nil
}
