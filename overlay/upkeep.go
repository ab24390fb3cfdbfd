package overlay

import (
	"context"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// upkeep drops what has expired and renews certificates.
func (m *Mesh) upkeep(ctx context.Context) error {
	audited := make(map[string]uint64)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(loop.Upkeep):
		case <-m.publisher.OnRemoval():
		}
		m.report.AuditFloods(audited, m.streams.Counters(), m.gossip.Counters())
		if m.registry.Expire() {
			m.saver.Dirty.Fire()
		}
		m.publisher.CheckMembership()
		m.reconciler.Trigger()
		m.membership.Upkeep(ctx)
		if err := m.membership.CheckEphemeral(m.publisher.Excluded()); err != nil {
			return err
		}
	}
}
