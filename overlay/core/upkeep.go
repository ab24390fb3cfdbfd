package core

import (
	"context"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// upkeep is the loop that drops expired records and revocations, and renews certificates. It runs every loop.Upkeep, and
// also when this gateway's own certificate needs attention. It returns an error, which ends the mesh, when this gateway
// is an ephemeral member that has expired or was excluded.
func (m *Mesh) upkeep(ctx context.Context) error {
	audited := make(map[string]uint64) // the flood counters as far as AuditFloods has logged them
	// Aligned rounds the period, so that the loops of an idle gateway wake up together.
	next := time.After(loop.Aligned(loop.Upkeep))
	// expire is the periodic work: it logs floods of refused traffic, drops what has expired, and has the routes recomputed.
	expire := func() {
		m.report.AuditFloods(audited, m.streams.Counters(), m.gossip.Counters())
		if m.registry.Expire() {
			m.saver.Stale.Fire() // schedules a write of the state, which is not urgent
		}
		m.registry.WarnOfOldGateways()
		m.publisher.CheckMembership()
		m.reconciler.Trigger()
		next = nil // the loop starts a new period when the rest of this pass is done
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-next:
			expire()
		case <-m.publisher.OnRemoval(): // this gateway has learnt of its own revocation
			expire()
		case <-m.certificateDue:
			// This case skips expire. After a suspend, new records of the peers get time to arrive before the old ones are dropped.
		case <-m.ephemeralExpiry(): // CheckEphemeral below ends the mesh
		}
		m.membership.Upkeep(ctx)
		if err := m.membership.CheckEphemeral(m.publisher.Excluded()); err != nil {
			return err
		}
		if next == nil {
			next = time.After(loop.Aligned(loop.Upkeep))
		}
	}
}

// ephemeralExpiry fires when peers no longer accept the certificate of an ephemeral member. It is nil for other members.
func (m *Mesh) ephemeralExpiry() <-chan time.Time {
	c := m.self.Certificate()
	if !c.Ephemeral {
		return nil
	}
	return time.After(max(0, c.AcceptedUntil().Sub(m.self.Now())) + time.Millisecond)
}

// awaitExpiry wakes upkeep and waits for the end of the mesh, if this gateway is an ephemeral member whose certificate has
// expired unnoticed, as during a suspend. Otherwise it returns at once.
func (m *Mesh) awaitExpiry(ctx context.Context) {
	const excluded = false // only the expiry matters here
	if m.membership.CheckEphemeral(excluded) == nil {
		return
	}
	m.certificateDue.Fire()
	select {
	case <-m.stopped:
	case <-ctx.Done():
	}
}
