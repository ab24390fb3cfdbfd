//go:build integration

package meshlab_test

import (
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/netlab"
)

// A link between two gateways drops large packets without an ICMP error.
func TestTCPPassesAPMTUBlackHole(t *testing.T) {
	topology, gateways := behindRelays()
	topology.Host("gw4").Interfaces[0].Out, topology.Host("gw4").Interfaces[0].In = netlab.Link{MTU: 1300}, netlab.Link{MTU: 1300}
	lab := newLab(t, topology)
	if err := lab.Up(within(t, 30*time.Second), "planet", gateways[:2]); err != nil {
		t.Fatal(err)
	}
	eventually(t, 15*time.Second, func() string {
		if _, err := lab.World().Host("h3").Ping(within(t, time.Second), lab.World().Host("h4").Addr()); err != nil {
			return err.Error()
		}
		return ""
	})
	copied, err := lab.World().Throughput(within(t, 60*time.Second), netlab.ThroughputOptions{From: "h3", To: "h4", Streams: 1, Duration: 3 * time.Second})
	if err != nil || copied.Bytes < 1<<20 {
		t.Errorf("%d bytes copied: %v", copied.Bytes, err)
	}
	if route := mustRun(t, lab, "gw3", "ip", "route", "show", "192.168.4.0/24"); !strings.Contains(route, "mtu 1216") {
		t.Errorf("the route is %s", route)
	}
}
