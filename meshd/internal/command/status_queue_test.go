package command

import (
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestQueueForPeople(t *testing.T) {
	const figures = "; delay 4.3ms, 12 dropped, 3 ECN-marked"
	queue := &core.QueueStatus{Delay: 4321 * time.Microsecond, Drops: 12, Marks: 3}
	peers := []core.PeerStatus{{Gateway: "gw-a"}, {Gateway: "gw-b", Queue: &core.QueueStatus{Rate: 47_520_000}}}
	for want, s := range map[string]core.Status{
		"":                     {},
		"no shaping":           {Self: core.SelfStatus{Queue: new(core.QueueStatus)}},
		"no shaping" + figures: {Self: core.SelfStatus{Queue: queue}},
		"shaping auto, no limit needed now" + figures: {Self: core.SelfStatus{Queue: queue, Shaping: "auto"}},
		"shaping auto: 47.5mbit to gw-b" + figures:    {Self: core.SelfStatus{Queue: queue, Shaping: "auto"}, Peers: peers},
		"shaping auto: 2.0mbit to gw-c (bottleneck), 47.5mbit to gw-b" + figures: {
			Self:  core.SelfStatus{Queue: queue, Shaping: "auto"},
			Peers: append(peers, core.PeerStatus{Gateway: "gw-c", Queue: &core.QueueStatus{Rate: 2e6, Bottleneck: true}}),
		},
		"shaped to 47mbit" + figures: {
			Self: core.SelfStatus{Queue: queue, Shaping: "47mbit", Relaying: make([]core.RelayStatus, 1)},
		},
	} {
		if got := queueLine(s); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
