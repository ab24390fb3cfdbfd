package path

import (
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

// Source says how an address became a candidate. A lower value is asked first.
type Source uint8

// Where candidates come from.
const (
	Proven     Source = iota // was proven in this run or the one before
	Configured               // by the operator, a ticket or a stored seed
	Observed                 // the peer wrote to us, or others, from there
	Record                   // the peer's signed record names it
	Local                    // seen on a network that we share
	Probed                   // a probe of the peer came from there, which may be a replay
	Relayed                  // a way through another gateway, see relay.go
	Lined                    // a way over TLS, see relay.go
)

// String returns the name of the source.
func (s Source) String() string {
	switch s {
	case Proven:
		return "proven"
	case Configured:
		return "configured"
	case Observed:
		return "observed"
	case Record:
		return "record"
	case Local:
		return "local"
	case Probed:
		return "probed"
	case Relayed:
		return "relayed"
	case Lined:
		return "over TLS"
	}
	return "unknown"
}

// Candidate is a way by which a peer may be reached.
type Candidate struct {
	Way    via.Way
	Source Source
}

// askable reports whether a candidate may be asked at all, whatever the
// configuration says about it.
func (c Candidate) askable(loopback bool) bool {
	a := c.Way.Addr().Addr()
	switch {
	case c.Way.IsRelayed():
		return c.Source == Relayed // nobody else knows relays
	case c.Way.IsLine():
		return c.Source == Lined
	case !a.IsValid(), c.Way.Addr().Port() == 0:
		return false
	case a.IsUnspecified(), a.IsMulticast(), a == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return false
	case a.IsLoopback():
		return loopback || c.Source == Configured
	case a.Is6() && a.IsLinkLocalUnicast():
		return false // needs a zone, which neither records nor sockets carry
	}
	return true
}
