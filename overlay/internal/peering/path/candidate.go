package path

import (
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// Source says how an address became a candidate. A lower value is probed first.
type Source uint8

// These are the sources of candidates.
const (
	Validated  Source = iota // validated in this run or the previous run
	Configured               // given by the operator, a ticket or a stored seed
	Observed                 // the source address of the peer, as this or another gateway saw it
	Record                   // listed in the peer's signed record
	Local                    // seen on a network that both gateways share
	Probed                   // peer-reflexive: the source address of a probe, which may be a replay
	Relayed                  // a path through another gateway, see relay.go
	OverTLS                  // a path over TLS, see relay.go
	SecondPort               // a path from another source port, see blocked.go and stuckflow.go
)

// String returns the name of the source.
func (s Source) String() string {
	switch s {
	case Validated:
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
	case OverTLS:
		return "over TLS"
	case SecondPort:
		return "second port"
	}
	return "unknown"
}

// Candidate is a possible path to a peer.
type Candidate struct {
	Via    via.Path
	Source Source
}

// probeable reports whether a candidate may be probed at all, whatever Config.Allowed says. A fallback must have the
// source that this package gives it, and a direct address must be a unicast address. loopback is Config.Loopback.
func (c Candidate) probeable(loopback bool) bool {
	a := c.Via.Addr().Addr()
	switch {
	case c.Via.IsRelayed():
		return c.Source == Relayed // Only this package creates relayed candidates.
	case c.Via.IsTLS():
		return c.Source == OverTLS
	case c.Via.IsSecondPort():
		return c.Source == SecondPort
	case !a.IsValid(), c.Via.Addr().Port() == 0:
		return false
	case a.IsUnspecified(), a.IsMulticast(), a == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return false
	case a.IsLoopback():
		return loopback || c.Source == Configured
	case a.Is6() && a.IsLinkLocalUnicast():
		return false // The address needs a zone, which neither records nor sockets carry.
	}
	return true
}
