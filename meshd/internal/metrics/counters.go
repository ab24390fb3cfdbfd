package metrics

import (
	"maps"
	"slices"
	"strings"
)

// operations are the counters of overlay.Status that count normal work, by component. Every other counter is exported as
// a drop, a refusal or an error, so a new counter of that kind needs no change here.
var operations = map[string][]string{
	"budget":       {"deferred", "decreases"},
	"datapath":     {"offload_refused"},
	"enrol":        {"forwarded", "judged"},
	"entropy":      {"exchanges"},
	"gossip":       {"packets_in", "packets_out", "streams_in", "streams_out", "user_messages_in"},
	"introduction": {"knocks"},
	"link":         {"probes", "replies", "gossip", "stream", "probes_sent", "gossip_sent", "stream_sent", "relayed", "receive_marked"},
	"path":         {"proven", "unproven", "replies", "other_source", "limited", "comparisons"},
	"quantum":      {"agreed", "resynced"},
	"queue":        {"ecn_marked"},
	"record":       {"accepted", "known", "older"},
	"renewal":      {"forwarded"},
	"stream": {
		"dialled", "accepted", "handshakes", "introduced", "replaced", "crossed", "disconnected", "streams_opened", "streams_served", "enrolments",
	},
	"suspicion": {"news", "witness"},
}

// equivocating is the only entry of the counters that can fall, so it is exported as a gauge.
const equivocating = "record.equivocating-gateways"

// addCounters exports the counters of the status, whose keys have the form COMPONENT.NAME.
func (fs *families) addCounters(counters map[string]uint64) {
	dropped := fs.counter("dropped", "Packets, messages and requests that were dropped, refused or failed, by component and reason.")
	done := fs.counter("operations", "Normal work of the control plane and the relay, by component and operation.")
	for _, key := range slices.Sorted(maps.Keys(counters)) {
		component, name, _ := strings.Cut(key, ".")
		switch n := float64(counters[key]); {
		case key == equivocating:
			fs.gauge("equivocating_gateways", "Gateways that signed two records with one sequence number, as a cloned machine does.").set(n)
		case slices.Contains(operations[component], name):
			done.set(n, labels("component", component, "operation", name)...)
		default:
			dropped.set(n, labels("component", component, "reason", name)...)
		}
	}
}
