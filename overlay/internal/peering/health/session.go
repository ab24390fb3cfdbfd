package health

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// Lengths of messages and timers of WireGuard (paper, sections 5.4 and 6.1).
const (
	initiationSize = 148
	responseSize   = 92
	keepaliveSize  = 32

	rekeyAfterTime   = 120 * time.Second
	rekeyTimeout     = 5 * time.Second
	keepaliveTimeout = 10 * time.Second
)

const (
	// answerWithin is how long sent data may go without a transport message in return. One such wait is a round.
	answerWithin = keepaliveTimeout + 2*time.Second
	// blockedRounds is the number of unanswered rounds in a row after which the path counts as blocked.
	// A one-way flow has then lost three keepalives.
	blockedRounds = 4
	// failsAfter is how long a handshake must be overdue to count as failing, which is after two attempts.
	failsAfter = 8 * time.Second
	// blockedAfter is how long a handshake must be overdue for the path to count as blocked. By then, a preshared key
	// that differed has been replaced, and the session has 30 s left.
	blockedAfter = 20 * time.Second
)

// session infers from the counters of one peer whether WireGuard packets pass. It makes two checks:
//   - Sent data must be answered within answerWithin (checkData). One missing answer makes the path suspect, and
//     blockedRounds missing answers in a row mark the path as blocked.
//   - A handshake that is due must complete (checkHandshake). The path is suspect once the handshake is overdue by
//     failsAfter, and blocked once it is overdue by blockedAfter.
type session struct {
	key           trust.ExchangeKey // the peer's WireGuard key
	path          via.Path          // the selected path at the last reading
	last          wgdev.PeerStats   // the last reading of the counters
	readAt        time.Time         // the time of that reading
	handshakeSeen time.Time         // when the last handshake was noticed; the device's own timestamp is from the wall clock, which can jump
	lastSent      time.Time         // when Tx last grew

	unansweredSince time.Time // when the first data of this round was sent; zero if no answer is awaited
	rounds          int       // the number of rounds in a row without an answer
	handshakeDue    time.Time // when a handshake is or was due; zero if none is expected
	dueToSilence    bool      // the handshake is expected only because nothing has arrived, so any message cancels it
	suspected       bool      // the overdue handshake has already been reported as suspect

	dataBlocked, handshakeBlocked bool // that check has reported the path as blocked, and has not succeeded since
}

// verdict is the result of one reading.
type verdict struct {
	rate           float64 // bytes per second in both directions together; 0 if no data has passed
	unanswered     bool    // more data was sent, while earlier data still has no answer
	suspect        bool    // an answer or a handshake has just become overdue
	handshakeFails bool    // a handshake is overdue by failsAfter
	blocked        bool    // WireGuard packets do not pass on the path
	recovered      bool    // the path was reported as blocked, and works again
}

// restartTimers forgets the missing answers and the expected handshake, because they say nothing about the current path.
func (s *session) restartTimers() {
	s.unansweredSince = time.Time{}
	s.rounds = 0
	s.expectNoHandshake()
}

func (s *session) expectNoHandshake() {
	s.handshakeDue = time.Time{}
	s.dueToSilence = false
	s.suspected = false
}

// observe compares a new reading of the counters with the last reading, and runs both checks.
func (s *session) observe(st wgdev.PeerStats, now time.Time) (v verdict) {
	last := s.last
	elapsed := now.Sub(s.readAt)
	s.last = st
	s.readAt = now
	renewed := !st.LastHandshake.Equal(last.LastHandshake)
	if renewed {
		s.handshakeSeen = now
	}
	if st.Tx < last.Tx || st.Rx < last.Rx { // the counters were reset, because the device has added the peer again
		s.restartTimers()
		return v
	}
	tx, rx := classify(st.Tx-last.Tx, renewed), classify(st.Rx-last.Rx, renewed)
	if tx == data || rx == data {
		v.rate = float64(st.Tx-last.Tx+st.Rx-last.Rx) / elapsed.Seconds()
	}
	wasBlocked := s.dataBlocked || s.handshakeBlocked
	if rx != nothing && s.dueToSilence {
		s.expectNoHandshake()
	}
	s.checkData(&v, tx, rx, now)
	s.checkHandshake(&v, tx, renewed, now)
	v.recovered = wasBlocked && !s.dataBlocked && !s.handshakeBlocked
	return v
}

// checkData checks that the peer answers data within answerWithin. tx and rx are the traffic since the last reading.
func (s *session) checkData(v *verdict, tx, rx traffic, now time.Time) {
	if rx >= keepalive { // a transport message has arrived
		s.unansweredSince = time.Time{}
		s.rounds = 0
		s.dataBlocked = false
		return
	}
	awaitsAnswer := !s.unansweredSince.IsZero()
	v.unanswered = tx == data && awaitsAnswer
	if awaitsAnswer && now.Sub(s.unansweredSince) >= answerWithin {
		s.unansweredSince = time.Time{}
		v.suspect = true
		s.rounds++
		if s.rounds >= blockedRounds {
			v.blocked = true
			s.dataBlocked = true
		}
		if s.handshakeDue.IsZero() {
			// WireGuard starts a handshake when data has had no answer for keepaliveTimeout + rekeyTimeout (paper, section 6.5).
			// Of that time, answerWithin has passed.
			s.handshakeDue = now.Add(keepaliveTimeout + rekeyTimeout - answerWithin)
			s.dueToSilence = true
		}
	}
	if tx == data && s.unansweredSince.IsZero() {
		s.unansweredSince = now
	}
}

// checkHandshake checks that a handshake completes once it is due. renewed says that one has completed since the last reading.
func (s *session) checkHandshake(v *verdict, tx traffic, renewed bool, now time.Time) {
	if renewed {
		s.handshakeBlocked = false
	}
	// WireGuard repeats a handshake every rekeyTimeout. If it has sent nothing for much longer, it has given up.
	stoppedTrying := now.Sub(s.lastSent) > answerWithin+longestInterval
	if renewed || stoppedTrying {
		s.expectNoHandshake()
	}
	if tx == nothing {
		return
	}
	s.lastSent = now
	switch {
	case renewed: // the session is new, so no handshake is due
	case tx == handshakes: // a handshake has begun, and has not completed
		s.expectHandshake(now)
	case tx == data && now.Sub(s.handshakeSeen) >= rekeyAfterTime:
		s.expectHandshake(now.Add(keepaliveTimeout)) // the initiator renews with the next message that it sends
	}
	if s.handshakeDue.IsZero() || now.Sub(s.handshakeDue) < failsAfter {
		return
	}
	v.handshakeFails = true
	if !s.suspected {
		v.suspect = true
		s.suspected = true
	}
	if now.Sub(s.handshakeDue) >= blockedAfter {
		v.blocked = true
		s.handshakeBlocked = true
	}
}

// expectHandshake sets the time at which a handshake is due, unless a handshake is already expected.
func (s *session) expectHandshake(at time.Time) {
	if s.handshakeDue.IsZero() {
		s.handshakeDue = at
	}
}

// traffic is the highest kind of message, in the order below, that has passed in one direction between two readings.
type traffic int

const (
	nothing traffic = iota
	handshakes
	keepalive
	data
)

// classify infers the kind of traffic from the growth of a byte counter. renewed says that a handshake has completed.
//
// A counter shows only a sum of message lengths, so classify relies on these facts:
//   - The length of a transport message is a multiple of 16 bytes, unless the MTU limits the padding.
//   - The length of a single handshake message is not, but that of an initiation and a response together is.
//
// A multiple of 16 therefore counts as data, unless a handshake has completed. Any other count is data too, unless it
// equals the length of a few handshake messages and up to two keepalives.
func classify(bytes uint64, renewed bool) traffic {
	const mostInitiations, mostResponses = 3, 2 // in one interval
	switch {
	case bytes == 0:
		return nothing
	case bytes == keepaliveSize:
		return keepalive
	case bytes%16 == 0 && !renewed:
		return data
	}
	for initiations := range uint64(mostInitiations + 1) {
		for responses := range uint64(mostResponses + 1) {
			switch n := initiations*initiationSize + responses*responseSize; {
			case n == 0: // a combination needs at least one handshake message
			case bytes == n:
				return handshakes
			case bytes == n+keepaliveSize, bytes == n+2*keepaliveSize:
				return keepalive
			}
		}
	}
	return data
}
