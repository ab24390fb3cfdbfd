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

// notDrops are the counters of the device that count packets which went on.
var notDrops = []string{"datapath.offload_refused", "queue.ecn_marked"}

// packetDrops lists the data path's drops by reason; "" if there are none.
func packetDrops(counters map[string]uint64) string {
	var words []string
	for _, name := range slices.Sorted(maps.Keys(counters)) {
		drop := strings.HasPrefix(name, "datapath.") || strings.HasPrefix(name, "queue.") || slices.Contains(linkDrops, name)
		if drop && !slices.Contains(notDrops, name) && counters[name] > 0 {
			words = append(words, fmt.Sprintf("%d %s", counters[name], name))
		}
	}
	return strings.Join(words, ", ")
}
