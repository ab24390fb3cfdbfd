package router

import "testing"

func TestOnlyTrafficThatMayBeLostNeedsTheTransitCounters(t *testing.T) {
	for name, tt := range map[string]struct {
		before, after packetTotals
		blocked, want bool
	}{
		"idle":                         {},
		"idle behind a blocking chain": {blocked: true},
		"both directions":              {after: packetTotals{received: 9, sent: 9, in: 9, out: 9}},
		"only inbound":                 {after: packetTotals{received: 9, in: 9}},
		"only outbound":                {after: packetTotals{sent: 9, out: 9}},
		"the gateway's own traffic":    {after: packetTotals{received: 9, sent: 9}},
		"a new table":                  {before: packetTotals{in: 20}, after: packetTotals{received: 9, in: 9}},
		"requests lost before routing": {after: packetTotals{received: 9}, want: true},
		"replies lost before routing":  {after: packetTotals{received: 9, sent: 9, out: 9}, want: true},
		"lost after routing":           {after: packetTotals{out: 9}, want: true},
		"lost in a blocking chain":     {after: packetTotals{received: 9, in: 9}, blocked: true, want: true},
	} {
		var m lossMonitor
		m.suggestsLoss(tt.before, false)
		if got := m.suggestsLoss(tt.after, tt.blocked); got != tt.want {
			t.Errorf("%s: got %t, want %t", name, got, tt.want)
		}
	}
}
