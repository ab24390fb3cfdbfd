package record

import (
	"maps"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// spend takes the right to one change, if there is one.
func (e *entry) spend(tick time.Time) bool {
	if since := tick.Sub(e.refill); since > 0 {
		e.tokens = min(changesBurst, e.tokens+since.Seconds()*changesPerSecond)
	}
	e.refill = tick
	if e.tokens < 1 {
		return false
	}
	e.tokens--
	return true
}

func (b *Book) dropNextLocked(e *entry) {
	if e.next != nil {
		delete(b.raws, e.next.sum)
		delete(b.waiting, e.next.ID)
		e.next = nil
	}
}

// releaseLocked accepts the deferred record if the rate limit allows that now, and returns it.
func (b *Book) releaseLocked(e *entry, tick time.Time) *Record {
	r := e.next
	if r == nil {
		return nil
	}
	holder, losers := b.rivalsLocked(r)
	if holder != nil {
		b.dropNextLocked(e)
		return nil
	}
	if !e.spend(tick) {
		return nil
	}
	b.putLocked(e, r)
	b.supersedeLocked(losers)
	return r
}

// HasDeferred reports whether a record waits for ReleaseDeferred.
func (b *Book) HasDeferred() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.waiting) > 0
}

// ReleaseDeferred accepts the records that the rate limit deferred and now allows, and returns them: the caller
// handles them as after Accepted.
func (b *Book) ReleaseDeferred(tick time.Time) []*Record {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.waiting) == 0 {
		return nil
	}
	var out []*Record
	for _, id := range slices.SortedFunc(maps.Keys(b.waiting), trust.GatewayID.Compare) {
		if e := b.entries[id]; e != nil { // else one before it has superseded it
			if r := b.releaseLocked(e, tick); r != nil {
				out = append(out, r)
			}
		}
	}
	return out
}
