package announce

import (
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

const duplicateWarning = "duplicate identity: another machine uses this gateway's keys; stop it, or enrol this one again with a new ticket. This warning ends five minutes after the other machine stops"

// A cloned machine and its original each take the other's record for a lost one of their own and supersede it.
// Once is a restored backup; duplicateRecords times within duplicateWindow is a clone. From then on each publishes
// only on a change, after duplicatePause, or if the other's record has fewer routes in service, as when that machine
// stops. Only one of two can have fewer, so they do not loop. The state ends when such a record is no longer superseded.
const (
	duplicateRecords = 5
	duplicateWindow  = 5 * time.Minute
	duplicatePause   = duplicateWindow * 2 / 5 // two pauses plus the latency fit into the window
)

// duplicateDetector detects another machine with this gateway's identity. Its times are monotonic.
type duplicateDetector struct {
	foreign   []time.Time  // when foreign records arrived, within duplicateWindow
	last      record.Order // the highest of them; a repeated one does not count
	behind    bool         // the current record is the other machine's
	degraded  bool         // and has fewer routes in service than this machine's
	clone     bool
	seenClone bool // there was a clone before, so one foreign record is enough
}

// observe notes a record of this gateway that this run did not sign, and reports whether there is a clone.
func (d *duplicateDetector) observe(order record.Order, now time.Time) bool {
	if order.Compare(d.last) <= 0 {
		return d.clone
	}
	d.last, d.behind = order, true
	d.foreign = slices.DeleteFunc(append(d.foreign, now), func(t time.Time) bool { return now.Sub(t) > duplicateWindow })
	d.clone = d.clone || d.seenClone || len(d.foreign) >= duplicateRecords
	d.seenClone = d.clone
	return d.clone
}

// published notes a record of this run, which is the current one unless the other machine was faster.
func (d *duplicateDetector) published(order record.Order) { d.behind = order.Compare(d.last) < 0 }

// next returns when to supersede the clone's record, or to conclude that the clone is gone. Zero means never.
func (d *duplicateDetector) next() time.Time {
	switch {
	case !d.clone:
		return time.Time{}
	case d.behind:
		return d.foreign[len(d.foreign)-1].Add(duplicatePause)
	}
	return d.foreign[len(d.foreign)-1].Add(duplicateWindow)
}

// due reports whether to supersede a foreign record now: at once, or after duplicatePause if it is that of a
// clone and not degraded.
func (d *duplicateDetector) due(now time.Time) bool {
	return d.behind && (!d.clone || d.degraded || !now.Before(d.next()))
}

// expire ends the state if the clone was silent for long enough, and reports whether it did.
func (d *duplicateDetector) expire(now time.Time) bool {
	if !d.clone || d.behind || now.Before(d.next()) {
		return false
	}
	d.clone, d.foreign = false, nil
	return true
}

// inService counts the routes of a record that it does not hand over to other gateways.
func inService(r *record.Record) (n int) {
	for _, route := range r.Routes {
		if route.Priority < router.DrainedPriority {
			n++
		}
	}
	return n
}

// duplicateTimer fires at duplicateDetector.next.
func (p *Publisher) duplicateTimer() <-chan time.Time {
	p.mu.Lock()
	gone := p.duplicate.expire(time.Now())
	next := p.duplicate.next()
	p.mu.Unlock()
	if gone {
		p.cfg.Report.Warn("duplicate identity", "")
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
	if r.Order().Generation == self.Certificate().Generation {
		p.cfg.Sequence.SkipPast(r.Order().Generation, r.Sequence)
	}
	if p.published != nil && r.Order().Compare(p.duplicate.last) > 0 {
		p.duplicate.degraded = inService(r) < inService(p.published)
	}
	first := !p.duplicate.clone
	clone := p.duplicate.observe(r.Order(), time.Now())
	p.mu.Unlock()
	if clone {
		if c := self.Certificate(); first {
			report.Warn("duplicate identity", duplicateWarning)
			report.Emit(telemetry.Event{Kind: telemetry.Duplicate, Gateway: c.Gateway, Site: c.Site, Text: duplicateWarning})
		}
		p.Trigger() // Run sets its timer again
		return
	}
	report.Log.Warn("a peer has a newer record of this gateway", "sequence", r.Sequence)
	if err := p.Publish(); err != nil {
		report.Warn("publish", err.Error())
		p.Trigger() // Run retries
	}
}
