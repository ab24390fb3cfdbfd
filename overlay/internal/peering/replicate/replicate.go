// Package replicate keeps the records and revocations of all gateways equal (docs/dev/protocol.md, section 4).
//
// [Broadcaster] spreads a change by gossip within seconds, but may lose it. [AntiEntropy] compares two registries
// over a stream and guarantees convergence. Neither trusts what it receives: [Broadcaster.Receive] and
// exchange.receiveRecords pass each record to [peers.Registry.Offer], which verifies it.
//
// # Terms
//
//	TERM        MEANING
//	exchange    one run of anti-entropy with one peer, the partner
//	summary     one hash of all records, and one hash of all revocations
//	digest      a list with the version of each record
//	directory   the records of the leaves, which the registry keeps apart from the records of the gateways
package replicate

import (
	"context"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Config has the dependencies of an AntiEntropy and of a Broadcaster.
type Config struct {
	Self        *state.Identity
	Report      *telemetry.Reporter
	Activity    *loop.Activity
	Control     *budget.Budget // may be nil
	Registry    Registry
	Revocations Revocations
	Signers     Signers
	Peers       *peers.Table
	Prober      Prober
	Streams     peerapi.Streams // for AntiEntropy
	API         *peerapi.API    // for Broadcaster
	Exchanges   Exchanges       // for Broadcaster
	Gossip      Gossip          // for Broadcaster
}

// Prober is the part of path.Prober that this package uses.
type Prober interface {
	Path(trust.GatewayID) (path.Path, bool)
	OnStandbyReport(trust.GatewayID)
	ProbeAll(trust.GatewayID)
	OnSuspicion(trust.GatewayID)
}

// Exchanges is the part of AntiEntropy that a Broadcaster uses.
type Exchanges interface {
	Fetch(from trust.GatewayID, notice record.Notice)
	Sync(ctx context.Context, peer trust.GatewayID) error
	Synced() bool
}

// Gossip is the sending side of gossip.Gossip.
type Gossip interface {
	Broadcast(b []byte, key string) error
	Members() []trust.GatewayID
	Join([]trust.GatewayID)
}
