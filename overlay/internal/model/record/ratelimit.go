package record

import (
	"maps"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Each gateway has a token bucket that limits how often the book accepts a new record of that gateway. A record that
// exceeds the limit is not lost, but deferred: the book holds back the newest such record until a token is available.

// takeToken refills the token bucket of the gateway, and takes the token for one change. It reports false if none is left.
func (e *entry) takeToken(tick time.Time) bool {
	if since := tick.Sub(e.refilledAt); since > 0 {
		e.tokens = min(changesBurst, e.tokens+since.Seconds()*changesPerSecond)
	}
	e.refilledAt = tick
	if e.tokens < 1 {
		return false
	}
	e.tokens--
	return true
}

func (b *Book) dropDeferredLocked(e *entry) {
	if e.deferred != nil {
		delete(b.byRawHash, e.deferred.sum)
		delete(b.deferredIDs, e.deferred.ID)
		e.deferred = nil
	}
}

// releaseLocked stores and returns the deferred record of e, if the rate limit allows that now. Otherwise it returns nil.
// It drops the deferred record if another gateway has taken over the name in the meantime.
func (b *Book) releaseLocked(e *entry, tick time.Time) *Record {
	r := e.deferred
	if r == nil {
		return nil
	}
	holder, losers := b.rivalsLocked(r)
	if holder != nil {
		b.dropDeferredLocked(e)
		return nil
	}
	if !e.takeToken(tick) {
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
	return len(b.deferredIDs) > 0
}

// ReleaseDeferred accepts the records that the rate limit deferred and now allows, and returns them: the caller
// handles them as after Accepted.
func (b *Book) ReleaseDeferred(tick time.Time) []*Record {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.deferredIDs) == 0 {
		return nil
	}
	var out []*Record
	for _, id := range slices.SortedFunc(maps.Keys(b.deferredIDs), trust.GatewayID.Compare) {
		if e := b.entries[id]; e != nil { // nil if a record that this loop has released has superseded the gateway
			if r := b.releaseLocked(e, tick); r != nil {
				out = append(out, r)
			}
		}
	}
	return out
}
