package path

import (
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// Source says how an address became a candidate. A lower value is probed first.
type Source uint8

// Where candidates come from.
const (
	Proven     Source = iota // validated in this run or the previous one
	Configured               // by the operator, a ticket or a stored seed
	Observed                 // the peer sent to this or another gateway from there
	Record                   // the peer's signed record names it
	Local                    // seen on a network that we share
	Probed                   // a probe of the peer came from there, which may be a replay
	Relayed                  // a path through another gateway, see relay.go
	OverTLS                  // a path over TLS, see relay.go
	SecondPort               // a path from another source port, see blocked.go and stuck.go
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

// probeable reports whether a candidate may be probed at all, whatever the configuration says.
func (c Candidate) probeable(loopback bool) bool {
	a := c.Via.Addr().Addr()
	switch {
	case c.Via.IsRelayed():
		return c.Source == Relayed // only this package may name relayed paths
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
		return false // needs a zone, which neither records nor sockets carry
	}
	return true
}
