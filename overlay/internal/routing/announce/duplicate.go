package announce

import (
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

const duplicateWarning = "duplicate identity: another machine uses this gateway's keys; stop it, or enrol this one again with a new ticket. This warning ends five minutes after the other machine stops"

// A foreign record is a valid record of this gateway that this run did not sign. The gateway normally supersedes such a
// record at once. A single foreign record means a restored backup. But a cloned machine and its original would supersede
// each other's records for ever, so duplicateRecords foreign records within duplicateWindow mean that there is a clone.
//
// While there is a clone, each machine publishes only in these cases:
//   - The content of its own record changes.
//   - duplicatePause has passed since the last foreign record.
//   - The foreign record has fewer routes in service, as when the other machine stops. Only one of the two machines can
//     have fewer routes, so this case causes no loop.
//
// The clone counts as gone when this machine's record is current, and no foreign record has arrived for duplicateWindow.
const (
	duplicateRecords = 5
	duplicateWindow  = 5 * time.Minute
	duplicatePause   = duplicateWindow * 2 / 5 // two pauses plus the latency fit into the window
)

// duplicateDetector detects another machine with this gateway's identity. Its times are monotonic.
type duplicateDetector struct {
	foreign   []time.Time  // when foreign records arrived, within duplicateWindow
	last      record.Order // the highest foreign record; a repeated record does not count
	behind    bool         // the current record is the other machine's
	degraded  bool         // the other machine's record has fewer routes in service than this machine's
	clone     bool         // there is a clone
	seenClone bool         // there was a clone before, so one foreign record is enough to detect the clone again
}

// observe notes a record of this gateway that this run did not sign, and reports whether there is a clone.
func (d *duplicateDetector) observe(order record.Order, now time.Time) bool {
	if order.Compare(d.last) <= 0 {
		return d.clone
	}
	d.last = order
	d.behind = true
	d.foreign = slices.DeleteFunc(append(d.foreign, now), func(t time.Time) bool { return now.Sub(t) > duplicateWindow })
	d.clone = d.clone || d.seenClone || len(d.foreign) >= duplicateRecords
	d.seenClone = d.clone
	return d.clone
}

// published notes a record of this run. That record is current, unless the other machine has already signed a higher record.
func (d *duplicateDetector) published(order record.Order) { d.behind = order.Compare(d.last) < 0 }

// next returns when to supersede the clone's record, if that record is current. Otherwise it returns when to conclude
// that the clone is gone. Without a clone, it returns the zero time.
func (d *duplicateDetector) next() time.Time {
	switch {
	case !d.clone:
		return time.Time{}
	case d.behind:
		return d.foreign[len(d.foreign)-1].Add(duplicatePause)
	}
	return d.foreign[len(d.foreign)-1].Add(duplicateWindow)
}

// due reports whether to supersede a foreign record now. A foreign record is superseded at once, except that the record
// of a clone waits for duplicatePause. A clone's record with fewer routes in service does not wait.
func (d *duplicateDetector) due(now time.Time) bool {
	mustWait := d.clone && !d.degraded && now.Before(d.next())
	return d.behind && !mustWait
}

// expire concludes that the clone is gone if the clone was silent for duplicateWindow, and reports whether it has done so.
func (d *duplicateDetector) expire(now time.Time) bool {
	if !d.clone || d.behind || now.Before(d.next()) {
		return false
	}
	d.clone = false
	d.foreign = nil
	return true
}

// inService counts the routes of a record that are neither drained nor handed over to other gateways.
func inService(r *record.Record) (n int) {
	for _, route := range r.Routes {
		if route.Priority < router.DrainedPriority {
			n++
		}
	}
	return n
}

// duplicateTimer returns a channel that fires at duplicateDetector.next, or nil without a clone.
// It first clears the warning if the clone is gone.
func (p *Publisher) duplicateTimer() <-chan time.Time {
	p.mu.Lock()
	gone := p.duplicate.expire(time.Now())
	next := p.duplicate.next()
	p.mu.Unlock()
	if gone {
		p.cfg.Report.Warn(check.DuplicateIdentity, "")
		p.cfg.Report.Log.Info("no other machine uses this gateway's keys any more")
	}
	if next.IsZero() {
		return nil
	}
	return time.After(time.Until(next))
}

// Supersede handles a valid record of this gateway that this run did not sign: the state was restored from a backup,
// the keys were stolen, or the machine was cloned. It publishes a newer record, at once unless there is a clone.
func (p *Publisher) Supersede(r *record.Record) {
	self, report := p.cfg.Self, p.cfg.Report
	if r.Order().Generation > self.Certificate().Generation {
		// Restored from before a renewal: the record contains the newer certificate.
		before := self.Granted()
		if err := self.Adopt(r.Chain.Delegation.Raw(), r.Chain.Certificate.Raw()); err != nil {
			report.Log.Debug("newer certificate of this gateway not adopted", "err", err)
		} else {
			p.followGrant(before)
		}
	}
	p.mu.Lock()
	// Sequence numbers count within one certificate generation. The next record needs a higher number than r has.
	if r.Order().Generation == self.Certificate().Generation {
		p.cfg.Sequence.SkipPast(r.Order().Generation, r.Sequence)
	}
	if p.published != nil && r.Order().Compare(p.duplicate.last) > 0 { // r is the highest foreign record so far.
		p.duplicate.degraded = inService(r) < inService(p.published)
	}
	hadClone := p.duplicate.clone
	clone := p.duplicate.observe(r.Order(), time.Now())
	p.mu.Unlock()
	if clone {
		if !hadClone {
			c := self.Certificate()
			report.Warn(check.DuplicateIdentity, duplicateWarning)
			report.Emit(meshtypes.Event{Kind: meshtypes.EventDuplicate, Gateway: c.Gateway, Site: c.Site, Text: duplicateWarning})
		}
		p.Trigger() // Run sets its timer again
		return
	}
	report.Log.Warn("a peer has a newer record of this gateway", "sequence", r.Sequence)
	if err := p.Publish(); err != nil {
		report.Warn(check.Publish, err.Error())
		p.Trigger() // Run retries
	}
}
