package meshtypes

import (
	"time"

	"github.com/planetmesh/planetmesh/planet"
)

// Impairment degrades the traffic that gateways send. At most one impairment applies to a packet: the impairment with the
// longest matching prefix, else that for the destination site, else that for Everywhere. JSON-stable.
// Gateways send its JSON form to each other.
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
// Gateways send its JSON form to each other.
type ImpairRequest struct {
	// Impairments replace the existing impairments with the same To.
	Impairments []Impairment `json:"impairments,omitempty"`
	// For is how long the impairments last, up to 30 days. They also end when their gateway stops.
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
// Gateways send its JSON form to each other.
type ImpairmentStatus struct {
	Impairment
	By       string        `json:"by"` // gateway that requested it
	Left     time.Duration `json:"leftNanos"`
	Packets  uint64        `json:"packets"`
	Lost     uint64        `json:"lost"`     // of Packets, dropped as requested
	Overflow uint64        `json:"overflow"` // of Packets, dropped because the queue was full
}
