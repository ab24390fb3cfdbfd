package facts

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"time"
)

// Mesh is the part of meshd's status that concerns a cluster.
type Mesh struct {
	// Name and ID are those of the whole mesh.
	Name      string         `json:"name,omitempty"`
	ID        string         `json:"id,omitempty"`
	Site      string         `json:"site"`
	Gateway   string         `json:"gateway"`
	MTU       int            `json:"mtu,omitempty"`
	Announced []netip.Prefix `json:"announced,omitempty"`
	Routes    []MeshRoute    `json:"routes,omitempty"`
	Peers     []MeshPeer     `json:"peers,omitempty"`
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

// meshStatus is what "meshd status --json" prints, version 1, as far as it is of use.
type meshStatus struct {
	Version int `json:"version"`
	Mesh    struct {
		Name string `json:"name"`
		ID   string `json:"id"`
	} `json:"mesh"`
	Self struct {
		Gateway string `json:"gateway"`
		Site    string `json:"site"`
		MTU     int    `json:"mtu"`
		Routes  []struct {
			Prefix netip.Prefix `json:"prefix"`
		} `json:"routes"`
	} `json:"self"`
	Peers  []MeshPeer `json:"peers"`
	Routes []struct {
		MeshRoute
		Local bool `json:"local"`
	} `json:"routes"`
}

func parseMesh(data []byte) (*Mesh, error) {
	var s meshStatus
	if err := json.Unmarshal(data, &s); err != nil {
		return nil, fmt.Errorf("status of meshd: %w", err)
	}
	if s.Version != 1 {
		return nil, fmt.Errorf("status of meshd has version %d, want 1", s.Version)
	}
	m := &Mesh{Name: s.Mesh.Name, ID: s.Mesh.ID, Site: s.Self.Site, Gateway: s.Self.Gateway, MTU: s.Self.MTU, Peers: s.Peers}
	for _, r := range s.Self.Routes {
		m.Announced = append(m.Announced, r.Prefix)
	}
	for _, r := range s.Routes {
		if !r.Local {
			m.Routes = append(m.Routes, r.MeshRoute)
		}
	}
	return m, nil
}
