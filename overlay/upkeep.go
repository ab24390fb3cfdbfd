package overlay

import (
	"context"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// upkeep drops what has expired and renews certificates. It returns an error when an ephemeral member has ended.
func (m *Mesh) upkeep(ctx context.Context) error {
	audited := make(map[string]uint64)
	next := time.After(loop.Aligned(loop.Upkeep))
	expire := func() {
		m.report.AuditFloods(audited, m.streams.Counters(), m.gossip.Counters())
		if m.registry.Expire() {
			m.saver.Stale.Fire()
		}
		m.publisher.CheckMembership()
		m.reconciler.Trigger()
		next = nil
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-next:
			expire()
		case <-m.publisher.OnRemoval():
			expire()
		case <-m.certificateDue: // after a suspend, the records of peers get time to arrive before they expire
		case <-m.ephemeralExpiry():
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

// awaitExpiry lets an ephemeral member end if its certificate has expired unnoticed, as in a suspend.
func (m *Mesh) awaitExpiry(ctx context.Context) {
	if m.membership.CheckEphemeral(false) == nil {
		return
	}
	m.certificateDue.Fire()
	select {
	case <-m.stopped:
	case <-ctx.Done():
	}
}
