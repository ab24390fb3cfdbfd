package meshdb

import (
	"fmt"
	"log/slog"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Read returns the stores of a gateway that is not running.
func Read(self *state.Identity) (*DB, error) {
	db, err := Open(self, telemetry.New(slog.New(slog.DiscardHandler), self.Now, self.Store), nil, noListener{})
	if err != nil {
		return nil, err
	}
	if db.Revocations.Lost() {
		return nil, fmt.Errorf("%s: start the gateway, so that its peers restore them: %w", state.FileRevocations, state.ErrCorrupt)
	}
	db.Registry.Restore()
	return db, nil
}

type noListener struct{}

func (noListener) RecordAccepted(*record.Record, peers.Source) {}
func (noListener) LeafAccepted(*record.Record)                 {}
func (noListener) OwnRecordSeen(*record.Record)                {}
func (noListener) GatewayRemoved(trust.GatewayID)              {}
func (noListener) RevocationsAdded([][]byte)                   {}
func (noListener) SignersChanged()                             {}
