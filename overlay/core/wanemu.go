package core

import (
	"context"

	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/wanemu"
	"github.com/planetmesh/planetmesh/planet"
)

// TestBed emulates WAN conditions such as latency and loss between sites, and measures them (docs/testbed/planet.md).
// Safe for concurrent use.
type TestBed struct{ m *Mesh }

// TestBed returns the WAN emulation of this mesh.
func (m *Mesh) TestBed() *TestBed { return &TestBed{m} }

// Everywhere is "*": every other site as Impairment.To, and every organisation in Config.ImpairAllow.
const Everywhere = wanemu.Everywhere

// ErrImpairment is wrapped by the errors for an invalid ImpairRequest.
var ErrImpairment = wanemu.ErrImpairment

// Impair sends a request to the gateways that it concerns, and returns the impairments that each gateway has afterwards.
// Each gateway applies all of its part or nothing, independently of the others: see Impaired.Error.
// The error wraps ErrImpairment and means that no request was sent.
func (t *TestBed) Impair(ctx context.Context, req ImpairRequest) ([]Impaired, error) {
	return t.m.wanemu.Impair(ctx, req)
}

// Measure asks all gateways to measure their paths; planet.Record turns the results into a recording.
// Impairments of sites apply to these probes as they do to the packets of hosts.
func (t *TestBed) Measure(ctx context.Context, s planet.Survey) (planet.Findings, error) {
	return t.m.measure.Survey(ctx, s)
}
