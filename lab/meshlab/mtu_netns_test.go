//go:build integration

package meshlab_test

import (
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// A link between two gateways drops large packets without an ICMP error.
func TestTCPPassesAPMTUBlackHole(t *testing.T) {
	t.Parallel()
	testwait.Timed(t)
	topology, gateways := behindRelays()
	topology.Host("gw4").Interfaces[0].Out, topology.Host("gw4").Interfaces[0].In = netlab.Link{MTU: 1300}, netlab.Link{MTU: 1300}
	lab := newLab(t, topology)
	if err := lab.Up(testwait.Context(t), "acme", gateways[:2]); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, func() error {
		if _, err := lab.World().Host("h3").Ping(within(t, time.Second), lab.World().Host("h4").Addr()); err != nil {
			return err
		}
		return nil
	})
	testwait.Budget(t, "transfer of 1 MiB", mustCopy(t, lab, "h3", "h4", 1<<20), 3*time.Second)
	mustPrint(t, lab, "gw3", "mtu 1216", "ip route show 192.168.4.0/24")
}
