package core

import (
	"errors"
	"fmt"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// MaxDistance is the highest Routing.Distance.
const MaxDistance = hostnet.MaxDistance

// Routing is the exchange of routes with a routing daemon on this host, such as FRR or BIRD, through the kernel's main
// table (docs/routing.md). It needs DeviceTUN. The zero value exchanges nothing.
type Routing struct {
	// Redistribute gives the routes to other sites the next hop 169.254.0.109 or fe80::109 while this is the active
	// gateway of its site. The daemon's filter selects the routes by that next hop.
	Redistribute bool
	// Learn announces the daemon's routes that lie within the grant, beside Config.Routes.
	Learn bool
	// Priority is Route.Priority of the learned routes.
	Priority uint16
	// Distance is the top byte of the metric of the routes to other sites, which FRR takes as their administrative
	// distance. Zero means 125, so that the static and OSPF routes of FRR win.
	Distance uint8
}

func (c Config) checkRouting() error {
	switch r := c.Routing; {
	case r != Routing{} && c.Device != DeviceTUN:
		return errors.New("routing: it uses the kernel's routing table: want device tun")
	case r.Distance > MaxDistance:
		return fmt.Errorf("routing: distance %d: want at most %d", r.Distance, MaxDistance)
	}
	return nil
}

// DescribeHost lists the network configuration of this Linux host for a bug report, under the keys addresses, routes,
// rules and rules6. It needs no mesh, and the form of the text may change. After an error, some parts are empty.
func DescribeHost() (map[string]string, error) { return hostnet.Describe() }
