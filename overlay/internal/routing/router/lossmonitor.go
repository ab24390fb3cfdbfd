package router

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

const (
	// transitHold is how long the transit counters stay after the last sign of a loss. Each change replaces the nftables table.
	transitHold = 5 * time.Minute
	// lossTolerance is how many packets may be between two counters while a sample is read.
	lossTolerance = 2
	// lossSamples is how many samples a lossMonitor keeps. They cover two minutes, so that the losses of a slow ping exceed
	// lossTolerance.
	lossSamples = 25
	// busyPackets is how many packets are enough to fill the queue of the interface. The statistics of the interface include
	// neither that queue nor its drops, so a busy interface cannot show a loss in the host.
	busyPackets = 256
)

// packetTotals is one sample of the counters that every gateway has, with or without the transit counters.
type packetTotals struct {
	fw.Routed
	before, after linkPackets // read before and after Routed, because the two sources cannot be read at the same moment
}

// linkPackets are the statistics of the overlay interface.
type linkPackets struct{ received, sent int64 }

// lossMonitor decides when a gateway without a standby needs the transit counters (fw.Transit). These counters show where
// the host drops packets, but they cost every packet of the host four more base chains. So the gateway installs them only
// after the cheaper packetTotals have suggested a loss.
type lossMonitor struct {
	samples  []packetTotals // the oldest first
	until    time.Time      // the counters are needed until then
	counting bool           // the firewall was told to count
}

// suggestsLoss takes a sample, and reports whether the host has probably dropped packets since an earlier sample.
// It reports each loss once. blocked says that a foreign forward chain admits no new connection.
func (m *lossMonitor) suggestsLoss(now packetTotals, blocked bool) bool {
	lost := slices.ContainsFunc(m.samples, func(earlier packetTotals) bool { return lostBetween(earlier, now, blocked) })
	switch {
	case lost:
		m.samples = m.samples[:0]
	case len(m.samples) == lossSamples:
		m.samples = slices.Delete(m.samples, 0, 1)
	}
	m.samples = append(m.samples, now)
	return lost
}

// lostBetween reports whether two samples suggest a loss. That is the case if packets from the overlay interface have not
// reached the input or forward hook, if forwarded packets have not reached that interface, or if packets have met a
// forward chain that admits no new connection.
func lostBetween(last, now packetTotals, blocked bool) bool {
	if now.Generation != last.Generation { // a new table counts from zero
		return false
	}
	in := now.In - last.In
	out := now.Out - last.Out
	local := now.Local - last.Local
	// The interface is read before and after the rules' counters. Each difference takes the readings that understate a loss.
	receivedAtLeast := now.before.received - last.after.received
	sentAtMost := now.after.sent - last.before.sent
	lostInbound := receivedAtLeast-in-local > lossTolerance
	lostOutbound := out-sentAtMost > lossTolerance && sentAtMost < busyPackets
	meetsFirewall := blocked && in+out > 0 // packets were to be forwarded, and a foreign chain admits no new connection
	return lostInbound || lostOutbound || meetsFirewall
}

// countOnLoss takes a sample for m, and installs or removes the transit counters accordingly. It reports whether these
// counters are needed. failing says that they show drops.
func (h *kernel) countOnLoss(m *lossMonitor, failing bool) bool {
	if h.cfg.Activity.Slack() > 0 { // The packets that wait for a late gateway look lost, and the counters would delay it further.
		m.samples = m.samples[:0]
		return m.counting
	}
	totals, err := h.packetTotals()
	suspected := err == nil && m.suggestsLoss(totals, h.fw.blocked.Load())
	if suspected || failing {
		m.until = time.Now().Add(transitHold)
	}
	if needed := time.Now().Before(m.until); needed != m.counting {
		m.counting = needed
		h.fw.table.CountTransit(needed)
		h.fw.repair.Fire()
	}
	return m.counting
}

// totalsMaxAge lets the loops that wake up together share one reading of the counters.
const totalsMaxAge = 100 * time.Millisecond

// totalsCache has the last result of readPacketTotals.
type totalsCache struct {
	mu     sync.Mutex // guards the fields below; held during a reading
	totals packetTotals
	err    error
	read   time.Time
}

// packetTotals returns a sample that is at most totalsMaxAge old.
func (h *kernel) packetTotals() (packetTotals, error) {
	c := &h.totals
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.read) > totalsMaxAge {
		c.totals, c.err = h.readPacketTotals(c.totals.Routed)
		c.read = time.Now()
	}
	return c.totals, c.err
}

// readPacketTotals reads a new sample. last are the counters of the rules in the previous sample.
func (h *kernel) readPacketTotals(last fw.Routed) (packetTotals, error) {
	var t packetTotals
	var errBefore, errRouted, errAfter error
	t.before.received, t.before.sent, errBefore = hostnet.LinkPackets(h.cfg.Interface)
	t.Routed, errRouted = h.fw.table.Routed()
	t.after = t.before
	if t.Routed != last { // otherwise the rules had the same counters when the link was read
		t.after.received, t.after.sent, errAfter = hostnet.LinkPackets(h.cfg.Interface)
	}
	return t, errors.Join(errBefore, errRouted, errAfter)
}
