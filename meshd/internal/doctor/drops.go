package doctor

import (
	"fmt"
	"maps"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// manyDrops is the count from which drops are worth a note. A few occur whenever routes or keys change.
const manyDrops = 100

// dropCauses explains the counters of dropped user traffic. cause continues "has dropped N packets", and fix says what to do.
var dropCauses = map[string]struct{ cause, fix string }{
	"datapath.source_not_allowed": {"from sources that their site does not announce", "run meshd doctor on the sending gateways; if this gateway refuses their prefix, see \"accept:\""},
	"datapath.authentication":     {"that were damaged on their way", "look for a faulty link or driver, and try the switches under \"offload:\""},
	"datapath.interface_write":    {"that the kernel did not take from the tunnel", "check that the mesh's interface is up"},
	"link.receive_buffer_full":    {"because the UDP receive buffer was full", "give this host more CPU time, or raise net.core.rmem_max"},
	"link.send_buffer_full":       {"because the UDP send buffer was full", "set \"shaping:\" to the rate of the uplink"},
	"link.tls_queue_full":         {"because a path over TLS was too slow", "allow UDP between the sites"},
	"link.relay_limited":          {"above the rate that it relays for one sender", "raise \"relayRate:\", or give those sites a direct path"},
}

// ofDrops notes the counters of the status that say that much traffic was dropped since the start.
func ofDrops(counters map[string]uint64) (found []core.Finding) {
	for _, name := range slices.Sorted(maps.Keys(dropCauses)) {
		if n := counters[name]; n >= manyDrops {
			found = append(found, core.Finding{
				Check: check.PacketDrops, Note: true, Fix: "if the count still rises, " + dropCauses[name].fix,
				Cause: fmt.Sprintf("since its start, this gateway has dropped %d packets %s (%s)", n, dropCauses[name].cause, name),
			})
		}
	}
	return found
}
