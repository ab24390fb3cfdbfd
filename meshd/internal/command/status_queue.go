package command

import (
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// mostShaped is how many peers the status names with their automatic rate.
const mostShaped = 5

// queueLine describes shaping and the send queues; empty if the data path has none.
func queueLine(s core.Status) string {
	q := s.Self.Queue
	switch {
	case q == nil:
		return ""
	case s.Self.Shaping == "" && q.Drops+q.Marks == 0:
		return shapingText(s)
	}
	return fmt.Sprintf("%s; delay %v, %d dropped, %d ECN-marked", shapingText(s), q.Delay.Round(100*time.Microsecond), q.Drops, q.Marks)
}

// shapingText describes the shaping. For automatic shaping, it lists the rate limit for each peer, with bottlenecks first.
func shapingText(s core.Status) string {
	switch s.Self.Shaping {
	case "":
		return "no shaping"
	case "auto": // continues below
	default:
		return "shaped to " + s.Self.Shaping
	}
	var rates []string
	for _, p := range s.Peers {
		if p.Queue == nil || p.Queue.Rate == 0 {
			continue
		}
		rate := fmt.Sprintf("%.1fmbit to %s", float64(p.Queue.Rate)/1e6, p.Gateway)
		if p.Queue.Bottleneck {
			rates = slices.Insert(rates, 0, rate+" (bottleneck)")
		} else {
			rates = append(rates, rate)
		}
	}
	if len(rates) == 0 {
		return "shaping auto, no limit needed now"
	}
	return "shaping auto: " + textfmt.Abbreviate(rates, mostShaped, ", ", ", ")
}
