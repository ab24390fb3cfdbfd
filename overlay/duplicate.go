package overlay

import (
	"errors"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
)

var errDuplicate = errors.New("duplicate identity: another machine speaks with this gateway's keys; stop it, or enrol this one again with a new ticket")

// A machine that was cloned and its original each take the other's record for
// a lost one of their own and jump past it. Once is a restored backup; so
// often within this time is a clone. From then on both say something only if it
// is new, and after a pause: it ends with the other one, which an answer shows
// that does not come.
const (
	duplicateJumps  = 5
	duplicateWithin = 5 * time.Minute
	duplicatePause  = duplicateWithin * 2 / 5 // two of them and the way are less than duplicateWithin
)

// ownership watches whether somebody else speaks with our identity. Its times
// are of the clock that never jumps.
type ownership struct {
	jumps  []time.Time  // when the other one was ahead, within duplicateWithin
	last   record.Order // of such records: one that comes again is no jump
	behind bool         // the last word is the other one's
	clone  bool
	known  bool // there was a clone before, so one jump is enough
}

// jump notes that a record of ours came from outside that we did not make, and
// reports whether it has happened too often.
func (o *ownership) jump(order record.Order, now time.Time) bool {
	if order.Compare(o.last) <= 0 {
		return o.clone
	}
	o.last, o.behind = order, true
	o.jumps = slices.DeleteFunc(append(o.jumps, now), func(t time.Time) bool { return now.Sub(t) > duplicateWithin })
	o.clone = o.clone || o.known || len(o.jumps) >= duplicateJumps
	o.known = o.clone
	return o.clone
}

// said notes what we published, which is the last word unless the other one was faster.
func (o *ownership) said(order record.Order) { o.behind = order.Compare(o.last) < 0 }

// next says when there is something to do about a clone: to have the last word
// again, or to find that it is gone. The zero time means never.
func (o *ownership) next() time.Time {
	switch {
	case !o.clone:
		return time.Time{}
	case o.behind:
		return o.jumps[len(o.jumps)-1].Add(duplicatePause)
	}
	return o.jumps[len(o.jumps)-1].Add(duplicateWithin)
}

// due reports whether we should have the last word again: at once, or, with a
// clone, when its word has stood for long enough.
func (o *ownership) due(now time.Time) bool { return o.behind && (!o.clone || !now.Before(o.next())) }

// over ends the state if nothing came from a clone for long enough, and reports
// whether it did.
func (o *ownership) over(now time.Time) bool {
	if !o.clone || o.behind || now.Before(o.next()) {
		return false
	}
	o.clone, o.jumps = false, nil
	return true
}

// answerDue fires when a clone is to be looked after. Without one it never does.
func (p *publisher) answerDue() <-chan time.Time {
	p.mu.Lock()
	over := p.duplicate.over(time.Now())
	next := p.duplicate.next()
	p.mu.Unlock()
	if over {
		p.warn("duplicate identity", "")
		p.log.Info("no other machine speaks with this gateway's keys any more")
	}
	if next.IsZero() {
		return nil
	}
	return time.After(time.Until(next))
}

// ownAhead is called with a valid record of this gateway that it did not make:
// its state was restored from a backup, its keys were stolen, or its machine
// was cloned. It jumps past and publishes again, at once unless that goes on and on.
func (p *publisher) ownAhead(r *record.Record) {
	if r.Order().Generation > p.self.certificate().Generation {
		// Restored from before a renewal: the record brings the certificate.
		before := p.self.granted()
		if err := p.self.adopt(r.Chain.Delegation.Raw(), r.Chain.Certificate.Raw()); err != nil {
			p.log.Debug("later certificate of this gateway not taken", "err", err)
		} else {
			p.regranted(before)
		}
	}
	p.mu.Lock()
	if r.Order().Generation == p.self.certificate().Generation {
		p.seq.jumpPast(r.Order().Generation, r.Sequence)
	}
	first := !p.duplicate.clone
	clone := p.duplicate.jump(r.Order(), time.Now())
	p.mu.Unlock()
	if clone {
		if first {
			p.warn("duplicate identity", errDuplicate.Error())
			p.events.emit(Event{Kind: EventDuplicate, Gateway: p.self.certificate().Gateway, Site: p.self.certificate().Site, Text: errDuplicate.Error()})
		}
		wake(p.republish) // so that it looks at the time again
		return
	}
	p.log.Warn("a record of this gateway is ahead of it", "sequence", r.Sequence)
	if err := p.publish(); err != nil {
		p.warn("publish", err.Error())
		wake(p.republish) // which tries again
	}
}

// lookAtPlace finds out whether this gateway was removed, or another machine has its name.
func (p *publisher) lookAtPlace() {
	own, kind, why := &record.Record{Chain: *p.self.current.Load()}, EventReplaced, ""
	c := own.Chain.Certificate
	for _, r := range p.registry.book.All() {
		if r.ID != p.self.id && r.Chain.Certificate.Gateway == c.Gateway && r.Supersedes(own) {
			why = "replaced by " + r.ID.Short() + ", another machine with its name"
		}
	}
	if p.registry.revocations.Revoked(own.Chain) {
		kind, why = EventRemoved, "removed from the mesh"
	}
	if ousted := why != ""; p.ousted.Swap(ousted) == ousted {
		return
	} else if ousted {
		p.decided(kind, c.Gateway, c.Site, "this gateway was %s", why)
		why = "this gateway was " + why + ", and announces nothing: stop it, or join with a new ticket and an empty state"
	}
	p.warn("ousted", why)
	wake(p.republish)
}
