package planetapi

import (
	"time"

	"github.com/planetmesh/planetmesh/planet"
)

// Queue returns the longest time for which a probe between two sites may be held, in addition to the link's delay.
// Probes skip the queue of the link's rate. The upload and download queues of the hosts are fair between flows,
// so Queue allows for only two packets in each of those queues.
func (n *Network) Queue(from, to string, link planet.Link) (d time.Duration) {
	transmissionTime := func(packets, rate int64) time.Duration {
		if rate == 0 { // unlimited
			return 0
		}
		const packetBits = 1500 * 8
		return time.Duration(packets * packetBits * int64(time.Second) / rate)
	}
	if link.Reorder > 0 {
		d = 10 * time.Millisecond // the extra delay of a reordered packet; see planet.Link
	}
	for _, s := range n.file.Sites {
		if s.Name == from {
			d += transmissionTime(2, s.Upload)
		}
		if s.Name == to {
			d += transmissionTime(2, s.Download)
		}
	}
	return d
}

// LongestDelay returns a one-way delay that hardly any packet on the timeline exceeds, apart from queues.
func (n *Network) LongestDelay() (longest time.Duration) {
	for _, link := range n.file.At(0) {
		longest = max(longest, link.Delay)
	}
	for _, c := range n.file.Changes {
		longest = max(longest, c.Link.Delay+4*c.Link.Jitter)
	}
	return longest
}
