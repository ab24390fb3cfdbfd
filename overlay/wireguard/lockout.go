package wireguard

import (
	"fmt"
	"time"
)

// lockout detects a peer whose clock went back. WireGuard refuses a handshake initiation as a replay unless its
// timestamp is later than all that the peer has sent before (section 5.1 of the WireGuard paper). Such a peer is
// "locked out": it cannot start a session. Its initiations are refused although their timestamps keep rising.
//
// The zero value has seen no refused initiation.
type lockout struct {
	timestamp time.Time // the timestamp in the last refused initiation, by the peer's clock
	at        time.Time // when update first saw that timestamp, by the local clock
	refused   int       // refused initiations with rising timestamps since the last authenticated packet
}

const (
	// lockoutAfter is the number of refused initiations with rising timestamps that shows a lockout. A single refused
	// initiation may be a duplicate or a real replay.
	lockoutAfter = 2
	// lockoutMemory is how long a peer counts as locked out after its last refused initiation.
	lockoutMemory = time.Hour
)

// update takes the timestamp of the last refused initiation, and the time of the peer's last authenticated packet. It
// reports whether the peer is locked out and has sent another refused initiation since the last call.
func (l *lockout) update(stamp, heard, now time.Time) bool {
	newRefusal := !stamp.Equal(l.timestamp)
	if newRefusal {
		// The series starts again if the timestamps do not rise, or if an authenticated packet has arrived in between.
		if stamp.Before(l.timestamp) || heard.After(l.at) {
			l.refused = 0
		}
		l.timestamp, l.at = stamp, now
		l.refused++
	}
	// The lockout ends with an authenticated packet, or when the peer has stopped trying.
	if heard.After(l.at) || now.Sub(l.at) > lockoutMemory {
		l.refused = 0
	}
	return newRefusal && l.active()
}

func (l *lockout) active() bool { return l.refused >= lockoutAfter }

// problem describes an active lockout.
func (l *lockout) problem() string {
	const text = "its clock went back%s, so WireGuard refuses its handshakes as replays"
	if behind := l.at.Sub(l.timestamp).Round(time.Minute); behind > 0 {
		return fmt.Sprintf(text, fmt.Sprintf(" and is %v behind", behind))
	}
	return fmt.Sprintf(text, "") // the peer's clock is not behind, so it was ahead before
}
