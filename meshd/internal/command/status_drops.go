package command

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// linkDrops are the counters of the UDP port that are about data packets, or about what a relay refuses.
var linkDrops = []string{
	"link.packet_errors", "link.send_buffer_full", "link.receive_buffer_full", "link.receive_delay", "link.congestion_mark", "link.tls_queue_full",
	"link.tls_refused", "link.relay_limited",
}

// notFaults are the counters of the device that also rise in a healthy mesh. They count packets that were still forwarded,
// the marks and drops of active queue management, handshakes that cross or outlive a restart, and the multicast packets
// that a host sends on every interface.
var notFaults = []string{
	"datapath.offload_refused", "queue.ecn_marked", "queue.codel", "datapath.handshake_invalid", "datapath.unknown_session", "queue.no_route",
}

// packetDrops lists the drops of the data path that point to a fault, by reason; "" if there are none.
func packetDrops(counters map[string]uint64) string {
	var words []string
	for _, name := range slices.Sorted(maps.Keys(counters)) {
		drop := strings.HasPrefix(name, "datapath.") || strings.HasPrefix(name, "queue.") || slices.Contains(linkDrops, name)
		if drop && !slices.Contains(notFaults, name) && counters[name] > 0 {
			words = append(words, fmt.Sprintf("%d %s", counters[name], name))
		}
	}
	return strings.Join(words, ", ")
}
