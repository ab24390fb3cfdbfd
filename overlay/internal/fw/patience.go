package fw

import (
	"fmt"
	"time"
)

// ContestedError says that somebody changes or deletes our table as often as it
// is made, so that it is missing at times.
type ContestedError struct {
	Table string
	// Wait is how long nothing changes about that: then the table is made
	// again, or the quarrel is over.
	Wait time.Duration
}

// Error names what to look at; it is the same text for each time.
func (e *ContestedError) Error() string {
	return fmt.Sprintf("another process keeps deleting or changing table inet %s, so it is restored at intervals of up to %v; "+
		"`nft monitor` names the process: configure it to leave this table alone", e.Table, longestPause)
}

// How patience behaves. The first losses are mended at once: whoever loads a
// firewall anew does it once, or a few times while trying something.
const (
	freeLosses   = 10
	firstPause   = time.Second
	longestPause = time.Minute
	forgetAfter  = 3 * time.Minute
)

// patience says when a table is made again that somebody else has changed, so
// that two programs do not fight over it.
type patience struct {
	losses int
	last   time.Time // of the last loss
	until  time.Time // the last loss is not mended before; zero if it was
}

// lost is called when the table is not as we made it, and returns how long it
// is to be left so.
func (p *patience) lost(now time.Time) time.Duration {
	if !p.until.IsZero() { // still the same loss
		wait := p.until.Sub(now)
		if wait <= 0 {
			p.until = time.Time{}
		}
		return max(wait, 0)
	}
	if now.Sub(p.last) > forgetAfter {
		p.losses = 0
	}
	p.losses++
	p.last = now
	if p.losses <= freeLosses {
		return 0
	}
	wait := min(firstPause<<min(p.losses-freeLosses-1, 10), longestPause)
	p.until = now.Add(wait)
	return wait
}

// quarrel returns how much longer the table counts as contested.
func (p *patience) quarrel(now time.Time) time.Duration {
	if p.losses <= freeLosses {
		return 0
	}
	return max(p.last.Add(forgetAfter).Sub(now), 0)
}
