package planetapi

import (
	"time"

	"github.com/planetmesh/planetmesh/planet"
)

// Queue returns the longest time for which the rates of a link and of its pods may hold a packet.
func (n *Network) Queue(from, to string, link planet.Link) (d time.Duration) {
	if link.Rate > 0 {
		d = max(link.Queue, 100*time.Millisecond)
	}
	return d
}
