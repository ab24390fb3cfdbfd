package command

import (
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
)

func TestStatusListsDropsByReason(t *testing.T) {
	got := packetDrops(map[string]uint64{
		"datapath.source_not_allowed": 3, "datapath.replay": 0, "datapath.offload_refused": 9, "link.probes": 7, "link.send_buffer_full": 2,
		"datapath.handshake_invalid": 11, "queue.no_route": 2,
	})
	if want := "3 datapath.source_not_allowed, 2 link.send_buffer_full"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestHealthyAttachmentShowsNoDrops(t *testing.T) {
	counters := attach.Counters{Dropped: map[string]uint64{attach.DropLinkLocal: 3, attach.DropIPv6Source: 2, "nopeer": 1}}
	if got := attachmentDrops(attach.Status{State: attach.StateUp, Counters: counters}); got != "" {
		t.Errorf("got %q, want nothing", got)
	}
}
