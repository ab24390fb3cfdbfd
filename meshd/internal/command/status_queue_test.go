package command

import (
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
)

func TestQueueForPeople(t *testing.T) {
	const figures = "; delay 4.3ms, 12 dropped, 3 ECN-marked"
	queue := &overlay.QueueStatus{Delay: 4321 * time.Microsecond, Drops: 12, Marks: 3}
	peers := []overlay.PeerStatus{{Gateway: "gw-a"}, {Gateway: "gw-b", Queue: &overlay.QueueStatus{Rate: 47_520_000}}}
	for want, s := range map[string]overlay.Status{
		"":                     {},
		"no shaping":           {Self: overlay.SelfStatus{Queue: new(overlay.QueueStatus)}},
		"no shaping" + figures: {Self: overlay.SelfStatus{Queue: queue}},
		"shaping auto, no limit needed now" + figures: {Self: overlay.SelfStatus{Queue: queue, Shaping: "auto"}},
		"shaping auto: 47.5mbit to gw-b" + figures:    {Self: overlay.SelfStatus{Queue: queue, Shaping: "auto"}, Peers: peers},
		"shaping auto: 2.0mbit to gw-c (bottleneck), 47.5mbit to gw-b" + figures: {
			Self:  overlay.SelfStatus{Queue: queue, Shaping: "auto"},
			Peers: append(peers, overlay.PeerStatus{Gateway: "gw-c", Queue: &overlay.QueueStatus{Rate: 2e6, Bottleneck: true}}),
		},
		"shaped to 47mbit" + figures: {
			Self: overlay.SelfStatus{Queue: queue, Shaping: "47mbit", Relaying: make([]overlay.RelayStatus, 1)},
		},
	} {
		if got := queueLine(s); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
