package planetapi

import (
	"cmp"
	"time"

	"github.com/planetmesh/planetmesh/planet"
)

// Queue returns the longest time for which the planned rates may hold the packet of a sparse flow between two sites.
// The link has one queue for all flows. The queues of the hosts are fair between flows.
func (n *Network) Queue(from, to string, link planet.Link) (d time.Duration) {
	send := func(packets, rate int64) time.Duration {
		if rate == 0 {
			return 0
		}
		return time.Duration(packets * 1500 * 8 * int64(time.Second) / rate)
	}
	if link.Rate > 0 {
		d = cmp.Or(link.Queue, max(100*time.Millisecond, send(16, link.Rate))) + send(1, link.Rate)
	}
	for _, s := range n.file.Sites {
		if s.Name == from {
			d += send(2, s.Upload)
		}
		if s.Name == to {
			d += send(2, s.Download)
		}
	}
	return d
}
