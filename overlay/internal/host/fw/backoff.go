package fw

import (
	"fmt"
	"time"
)

// ContestedError says that another process changes or deletes our table as often as it is restored, so
// that it is missing at times.
type ContestedError struct {
	Table string
	// Wait is the time until the table is restored again, or no longer counts as contested.
	Wait time.Duration
}

// Error names the fix. The text does not depend on Wait.
func (e *ContestedError) Error() string {
	return fmt.Sprintf("another process keeps deleting or changing table inet %s, so it is restored at intervals of up to %v; "+
		"`nft monitor` names the process: configure it to leave this table alone", e.Table, maxBackoff)
}

// Parameters of backoff. The first losses are repaired at once: an operator who reloads a firewall
// does so once, or a few times while testing.
const (
	immediateRepairs = 10
	minBackoff       = time.Second
	maxBackoff       = time.Minute
	backoffReset     = 3 * time.Minute
)

// backoff says when to restore a table that another process has changed, so that two programs do not keep overwriting
// each other. Each such change is a "loss". After immediateRepairs losses, the delay doubles with each further loss.
type backoff struct {
	losses int       // starts again from zero after backoffReset without a loss
	last   time.Time // the time of the last loss
	until  time.Time // the table is not restored before this time; zero once it has been restored
}

// lost records that another process has changed the table, and returns how long to wait before restoring the table.
func (p *backoff) lost(now time.Time) time.Duration {
	if !p.until.IsZero() { // still the same loss
		wait := p.until.Sub(now)
		if wait <= 0 {
			p.until = time.Time{}
		}
		return max(wait, 0)
	}
	if now.Sub(p.last) > backoffReset {
		p.losses = 0
	}
	p.losses++
	p.last = now
	if p.losses <= immediateRepairs {
		return 0
	}
	doublings := min(p.losses-immediateRepairs-1, 10) // the limit keeps the shift from overflowing
	wait := min(minBackoff<<doublings, maxBackoff)
	p.until = now.Add(wait)
	return wait
}

// contestedFor returns how much longer the table counts as contested.
func (p *backoff) contestedFor(now time.Time) time.Duration {
	if p.losses <= immediateRepairs {
		return 0
	}
	return max(p.last.Add(backoffReset).Sub(now), 0)
}
