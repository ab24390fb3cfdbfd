package command

import "testing"

func TestStatusListsDropsByReason(t *testing.T) {
	got := packetDrops(map[string]uint64{
		"datapath.source_not_allowed": 3, "datapath.replay": 0, "datapath.offload_refused": 9, "link.probes": 7, "link.send_buffer_full": 2,
		"datapath.handshake_invalid": 11, "queue.no_route": 2,
	})
	if want := "3 datapath.source_not_allowed, 2 link.send_buffer_full"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}
