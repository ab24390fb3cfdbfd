package router

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// transitHold is how long the transit counters stay after the last sign of a loss. Each change replaces the nftables table.
const transitHold = 5 * time.Minute

// packetTotals are the counters that every gateway has.
type packetTotals struct {
	received, sent uint64 // by the overlay interface
	in, out        uint64 // see fw.Firewall.Forwarded
}

// lossMonitor decides when a gateway without a standby needs the transit counters, which cost every packet of the host
// four more base chains.
type lossMonitor struct {
	last     *packetTotals // nil before the first sample
	until    time.Time     // the counters are needed until then
	counting bool          // the firewall was told to count
}

// suggestsLoss takes a sample, and reports whether the host may have dropped all packets of one direction since the last
// sample. blocked says that a foreign forward chain admits no new connection.
func (m *lossMonitor) suggestsLoss(totals packetTotals, blocked bool) bool {
	last := m.last
	m.last = &totals
	if last == nil || totals.in < last.in || totals.out < last.out { // a new table counts from zero
		return false
	}
	received := totals.received > last.received
	sent := totals.sent > last.sent
	in := totals.in > last.in
	out := totals.out > last.out
	answeredLocally := sent && !out
	lostInbound := received && !in && !answeredLocally
	lostOutbound := out && !sent
	return lostInbound || lostOutbound || blocked && (in || out)
}

// countOnLoss has the transit counters installed or removed, and reports whether they are needed. failing says that
// those counters show drops.
func (h *kernel) countOnLoss(m *lossMonitor, failing bool) bool {
	totals, err := h.packetTotals()
	if err == nil && m.suggestsLoss(totals, h.fw.blocked.Load()) || failing {
		m.until = time.Now().Add(transitHold)
	}
	if needed := time.Now().Before(m.until); needed != m.counting {
		m.counting = needed
		h.fw.table.CountTransit(needed)
		h.fw.repair.Fire()
	}
	return m.counting
}

func (h *kernel) packetTotals() (t packetTotals, err error) {
	t.in, t.out, err = h.fw.table.Forwarded()
	if err != nil {
		return t, err
	}
	t.received, t.sent, err = hostnet.LinkPackets(h.cfg.Interface)
	return t, err
}
