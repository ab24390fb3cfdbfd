//go:build crowd

package fleet

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

func TestVirtualFleet(t *testing.T) {
	const leavesPerNAT = 100
	var r result
	synctest.Test(t, func(t *testing.T) {
		network := overlaytest.NewNetwork(overlaytest.Options{Link: overlaytest.Link{Delay: 25 * time.Millisecond}})
		var servers, clients []host
		for i := range gateways + replicas {
			h := network.Host(overlaytest.Underlay(i))
			servers = append(servers, host{h.Addr(), h.ListenPacket})
		}
		var nat *overlaytest.NAT
		for i := range *leaves {
			if i%leavesPerNAT == 0 {
				nat = network.NAT(overlaytest.Underlay(len(servers)+i/leavesPerNAT), overlaytest.NATOptions{})
			}
			h := nat.Host(netip.AddrFrom4([4]byte{172, 20, byte(i / leavesPerNAT), byte(1 + i%leavesPerNAT)}))
			clients = append(clients, host{h.Addr(), h.ListenPacket})
		}
		defer time.Sleep(5 * time.Minute) // the timers of the closed members end
		r = measure(t, servers, clients)
	})
	r.report(t, "make bench-fleet")
}
