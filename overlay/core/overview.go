package core

import (
	"context"
	"errors"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/overview"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// GatewayFindings is what a gateway of this organisation says about itself. JSON-stable.
type GatewayFindings struct {
	Gateway  string `json:"gateway"`
	Site     string `json:"site"`
	Software string `json:"software,omitempty"`
	// Findings are at most 32, warnings first. They have no Command, and their texts are printable.
	Findings []Finding `json:"findings,omitempty"`
	// Unknown says why the findings are not known; missing if the gateway has answered.
	Unknown string `json:"unknown,omitempty"`
	// Down says that the gateway does not answer, and is not PeerStatus.Intermittent.
	Down bool `json:"down,omitempty"`
}

// AllFindings asks every permanent member of this organisation for its findings, by site and name. The result includes
// this gateway.
func (m *Mesh) AllFindings(ctx context.Context) []GatewayFindings {
	return convert(m.overview.All(ctx), m.publicFindings)
}

// PeerFindings is AllFindings for up to 64 peers with PeerStatus.HasWarnings. It reuses answers for 15 s.
func (m *Mesh) PeerFindings(ctx context.Context) []GatewayFindings {
	return convert(m.overview.Warned(ctx), m.publicFindings)
}

// ShareFindings sets the function that supplies this gateway's findings to the other members of its organisation, in place
// of Status.Findings. From then on the mesh calls source every few seconds, and tells its peers whether there are
// warnings (PeerStatus.HasWarnings). source must not call AllFindings. An ephemeral member shares nothing.
func (m *Mesh) ShareFindings(source func() []Finding) {
	if m.self.Certificate().Ephemeral {
		return
	}
	m.overview.SetSource(source)
}

func (m *Mesh) publicFindings(g overview.Gateway) GatewayFindings {
	c := g.Record.Chain.Certificate
	return GatewayFindings{
		Gateway: c.Gateway, Site: c.Site, Software: g.Record.Software, Findings: slices.Clone(g.Findings),
		Unknown: peerapi.Explain(g.Err), Down: errors.Is(g.Err, overview.ErrDown) && !m.registry.Intermittent(g.Record),
	}
}
