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
	// answerWithin is how long data may go without a transport message in return.
	answerWithin = keepaliveTimeout + 2*time.Second
	// blockedRounds is how often that happens in a row before the path is blocked. A one-way flow then has lost
	// three keepalives.
	blockedRounds = 4
	// A handshake fails when it is failsAfter overdue, which is two attempts. After blockedAfter the path is
	// blocked: a preshared key that differed has been replaced by then, and the session has 30 s left.
	failsAfter   = 8 * time.Second
	blockedAfter = 20 * time.Second
)

// session judges the counters of one peer.
type session struct {
	key  trust.ExchangeKey
	path via.Path
	last wgdev.PeerStats
	read time.Time // when last was read
	born time.Time // when its handshake was noticed; the device's time is that of the wall clock
	sent time.Time // when Tx grew last

	unanswered time.Time // the first data of this round; zero: no answer is awaited
	rounds     int       // without an answer
	handshake  time.Time // when a handshake is or was due; zero: none is
	forSilence bool      // it is due only while nothing arrives
	suspected  bool      // because of that handshake

	dataBlocked, handshakeBlocked bool // reported, and not disproved since
}

// verdict is the result of one reading.
type verdict struct {
	rate           float64 // bytes a second of data, in both directions
	unanswered     bool    // data has followed earlier data, and nothing has arrived
	suspect        bool    // an answer is overdue
	handshakeFails bool
	blocked        bool
	recovered      bool // what was reported as blocked passes
}

// restartTimers forgets the answers that are missing, because they say nothing about the present path.
func (s *session) restartTimers() {
	s.unanswered, s.rounds = time.Time{}, 0
	s.expectNoHandshake()
}

func (s *session) expectNoHandshake() {
	s.handshake, s.forSilence, s.suspected = time.Time{}, false, false
}

func (s *session) observe(st wgdev.PeerStats, now time.Time) (v verdict) {
	last, elapsed := s.last, now.Sub(s.read)
	s.last, s.read = st, now
	renewed := !st.LastHandshake.Equal(last.LastHandshake)
	if renewed {
		s.born = now
	}
	if st.Tx < last.Tx || st.Rx < last.Rx { // the device has added the peer again
		s.restartTimers()
		return v
	}
	tx, rx := classify(st.Tx-last.Tx, renewed), classify(st.Rx-last.Rx, renewed)
	if tx == data || rx == data {
		v.rate = float64(st.Tx-last.Tx+st.Rx-last.Rx) / elapsed.Seconds()
	}
	wasBlocked := s.dataBlocked || s.handshakeBlocked
	if rx != nothing && s.forSilence {
		s.expectNoHandshake()
	}
	s.checkData(&v, tx, rx, now)
	s.checkHandshake(&v, tx, renewed, now)
	v.recovered = wasBlocked && !s.dataBlocked && !s.handshakeBlocked
	return v
}

func (s *session) checkData(v *verdict, tx, rx traffic, now time.Time) {
	if rx >= keepalive {
		s.unanswered, s.rounds, s.dataBlocked = time.Time{}, 0, false
		return
	}
	v.unanswered = tx == data && !s.unanswered.IsZero()
	if !s.unanswered.IsZero() && now.Sub(s.unanswered) >= answerWithin {
		s.unanswered, v.suspect = time.Time{}, true
		if s.rounds++; s.rounds >= blockedRounds {
			v.blocked, s.dataBlocked = true, true
		}
		if s.handshake.IsZero() { // paper, section 6.5
			s.handshake, s.forSilence = now.Add(keepaliveTimeout+rekeyTimeout-answerWithin), true
		}
	}
	if tx == data && s.unanswered.IsZero() {
		s.unanswered = now
	}
}

func (s *session) checkHandshake(v *verdict, tx traffic, renewed bool, now time.Time) {
	if renewed {
		s.handshakeBlocked = false
	}
	if renewed || now.Sub(s.sent) > answerWithin+longestInterval { // or WireGuard has stopped trying
		s.expectNoHandshake()
	}
	if tx == nothing {
		return
	}
	s.sent = now
	switch {
	case renewed:
	case tx == handshakes:
		s.expectHandshake(now)
	case tx == data && now.Sub(s.born) >= rekeyAfterTime:
		s.expectHandshake(now.Add(keepaliveTimeout)) // the initiator renews with the next message that it sends
	}
	if s.handshake.IsZero() || now.Sub(s.handshake) < failsAfter {
		return
	}
	v.handshakeFails, v.suspect, s.suspected = true, v.suspect || !s.suspected, true
	if now.Sub(s.handshake) >= blockedAfter {
		v.blocked, s.handshakeBlocked = true, true
	}
}

func (s *session) expectHandshake(at time.Time) {
	if s.handshake.IsZero() {
		s.handshake = at
	}
}

// traffic is the most significant kind of message among some.
type traffic int

const (
	nothing traffic = iota
	handshakes
	keepalive
	data
)

// classify tells from the growth of a byte counter what was sent. Transport messages are multiples of 16 bytes
// long unless they are as long as the MTU allows, and handshake messages are not. An initiation and a response
// together are, so that sum counts as data unless a handshake has completed.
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
			case n == 0:
			case bytes == n:
				return handshakes
			case bytes == n+keepaliveSize, bytes == n+2*keepaliveSize:
				return keepalive
			}
		}
	}
	return data
}
