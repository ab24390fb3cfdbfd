package core

import (
	"context"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/wanemu"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/planet"
)

// TestBed emulates WAN conditions such as latency and loss between sites, and measures them (docs/wan-emulation.md).
// Safe for concurrent use.
type TestBed struct{ m *Mesh }

// TestBed returns the WAN emulation of this mesh.
func (m *Mesh) TestBed() *TestBed { return &TestBed{m} }

// Everywhere is "*": every other site as Impairment.To, and every organisation in Config.ImpairAllow.
const Everywhere = "*"

// Limits of impairments.
const (
	MaxImpairments = 1024 // at one gateway; equals planet.MaxSites
	MaxImpairTime  = 30 * 24 * time.Hour
)

// ErrImpairment is wrapped by the errors for an invalid ImpairRequest.
var ErrImpairment = wanemu.ErrImpairment

// Impairment degrades the traffic that gateways send. At most one impairment applies to a packet: the impairment with the
// longest matching prefix, else that for the destination site, else that for Everywhere. JSON-stable.
type Impairment struct {
	// From is the site whose gateways apply it. Empty means this gateway, or every gateway with ImpairRequest.All.
	From string `json:"from,omitempty"`
	// To is a site, a prefix, or Everywhere.
	To   string      `json:"to"`
	Link planet.Link `json:"link"`
	// Control also impairs probes and gossip. The mesh then treats the link as really bad and looks for another path.
	Control bool `json:"control,omitempty"`
}

// ImpairRequest changes impairments; the zero value only lists them. JSON-stable.
type ImpairRequest struct {
	// Impairments replace the existing impairments with the same To.
	Impairments []Impairment `json:"impairments,omitempty"`
	// For is how long the impairments last, up to MaxImpairTime. They also end when their gateway stops.
	For time.Duration `json:"forNanos,omitempty"`
	// Clear removes the impairments with the same To instead. It removes all impairments if Impairments or a To is empty.
	Clear bool `json:"clear,omitempty"`
	// All sends the request to every gateway.
	All bool `json:"all,omitempty"`
}

// Impaired is the response of one gateway. JSON-stable.
type Impaired struct {
	Gateway     string             `json:"gateway"`
	Site        string             `json:"site"`
	Error       string             `json:"error,omitempty"` // why it changed nothing, or did not confirm the change
	Impairments []ImpairmentStatus `json:"impairments,omitempty"`
}

// ImpairmentStatus is an impairment in effect. JSON-stable.
type ImpairmentStatus struct {
	Impairment
	By       string        `json:"by"` // gateway that requested it
	Left     time.Duration `json:"leftNanos"`
	Packets  uint64        `json:"packets"`
	Lost     uint64        `json:"lost"`     // of Packets, dropped as requested
	Overflow uint64        `json:"overflow"` // of Packets, dropped because the queue was full
}

// Impair sends a request to the gateways that it concerns, and returns the impairments that each gateway has afterwards.
// Each gateway applies all of its part or nothing, independently of the others: see Impaired.Error.
// The error wraps ErrImpairment and means that no request was sent.
func (t *TestBed) Impair(ctx context.Context, req ImpairRequest) ([]Impaired, error) {
	results, err := t.m.wanemu.Impair(ctx, peerapi.ImpairRequest{
		Impairments: convert(req.Impairments, func(i Impairment) peerapi.Impairment { return peerapi.Impairment(i) }),
		For:         req.For, Clear: req.Clear, All: req.All,
	})
	return convert(results, publicImpaired), err
}

func publicImpaired(r wanemu.Result) Impaired {
	impairments := convert(r.Impairments, func(s peerapi.ImpairmentStatus) ImpairmentStatus {
		return ImpairmentStatus{Impairment(s.Impairment), s.By, s.Left, s.Packets, s.Lost, s.Overflow}
	})
	return Impaired{Gateway: r.Gateway, Site: r.Site, Error: r.Error, Impairments: impairments}
}

// Measure asks all gateways to measure their paths; planet.Record turns the results into a recording.
// Impairments of sites apply to these probes as they do to the packets of hosts.
func (t *TestBed) Measure(ctx context.Context, s planet.Survey) (planet.Findings, error) {
	return t.m.measure.Survey(ctx, s)
}
