package hostnet

import (
	"net"
	"net/netip"
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
)

// Neighbour is an entry of the ARP or NDP cache.
type Neighbour struct {
	Addr      netip.Addr
	Interface string
	// Failed says that the host has not answered the last requests for its link-layer address.
	Failed bool
	// Static says that an administrator has set MAC.
	Static bool
	MAC    MAC
	// Used is the time since a packet last needed the entry. Confirmed is the time since the host was last known to be reachable.
	Used, Confirmed time.Duration
}

// InjectorPrefix begins the names of the TAP interfaces that inject packets.
const InjectorPrefix = "pmprobe"

// MAC is an Ethernet address.
type MAC [6]byte

func (m MAC) String() string { return net.HardwareAddr(m[:]).String() }

// DeleteCommand returns the command that deletes the route, or "" for the route to a connected network and for one
// that a routing daemon would install again.
func (r HostRoute) DeleteCommand() string {
	if !isStatic(r.Protocol) || r.Prefix.Bits() == 0 {
		return ""
	}
	words := []string{"ip", "route", "del", r.Prefix.String()}
	if r.NextHop.IsValid() && r.NextHop.Is4() == r.Prefix.Addr().Is4() {
		words = append(words, "via", r.NextHop.String())
	}
	if r.Interface != "" {
		words = append(words, "dev", r.Interface)
	}
	if r.Metric != 0 {
		words = append(words, "metric", strconv.Itoa(r.Metric))
	}
	return finding.Command(append(words, "proto", protocolName(r.Protocol))...)
}
