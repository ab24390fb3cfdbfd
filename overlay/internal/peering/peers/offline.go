package peers

import (
	"fmt"
	"log/slog"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// ReadRegistry returns the records and revocations in the store of a gateway that is not running.
func ReadRegistry(self *state.Identity) (*Registry, error) {
	g, err := OpenRegistry(self, telemetry.New(slog.New(slog.DiscardHandler), self.Now, self.Store), nil, noListener{})
	if err != nil {
		return nil, err
	}
	if g.AwaitsRevocations() {
		return nil, fmt.Errorf("%s: start the gateway, so that its peers restore them: %w", state.FileRevocations, state.ErrCorrupt)
	}
	g.Restore()
	return g, nil
}

type noListener struct{}

func (noListener) RecordAccepted(*record.Record, Source) {}
func (noListener) LeafAccepted(*record.Record)           {}
func (noListener) OwnRecordSeen(*record.Record)          {}
func (noListener) GatewayRemoved(trust.GatewayID)        {}
func (noListener) RevocationsAdded([][]byte)             {}
func (noListener) SignersChanged()                       {}
