package peerapi

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Timeout is how long a peer has to answer an ordinary request. In the matrix of the paths between all gateways
// (package measure), the row of a slower peer shows as unknown.
const Timeout = 2 * time.Second

const (
	// usualRTT is the RTT for which Timeout suffices: a handshake, an introduction and a request take a round trip each.
	usualRTT = Timeout / 4
	// requestTrips leaves room for retransmissions, because a full queue also drops packets.
	requestTrips = 10
	// maxExtension bounds for how long a peer that delays its replies can hold up a caller.
	maxExtension = 30 * time.Second
)

// TimeoutFor extends a timeout while the replies of a peer are late, because either end is overloaded. Use it for a request
// that must succeed in the end. With a fixed timeout, each try would add to the queue and fail.
func (a *API) TimeoutFor(timeout time.Duration, peer trust.GatewayID) time.Duration {
	if a.cfg.RTT == nil {
		return timeout
	}
	return timeout + min(requestTrips*max(0, a.cfg.RTT(peer)-usualRTT), maxExtension)
}

// TimeoutForAll is TimeoutFor for the slowest of some gateways.
func (a *API) TimeoutForAll(timeout time.Duration, records []*record.Record) time.Duration {
	longest := timeout
	for _, r := range records {
		longest = max(longest, a.TimeoutFor(timeout, r.ID))
	}
	return longest
}
