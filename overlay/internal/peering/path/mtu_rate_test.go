package path

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

func TestMTUProbesFollowTheLongPackets(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		metered     bool
		pathMTU     int
		every       time.Duration
		rate        float64 // bytes a second
		least, most int     // long probes in two minutes
	}{
		"five packets a second":            {pathMTU: 1500, every: 200 * time.Millisecond, rate: 6000, least: 38, most: 40},
		"a packet every 10 s":              {pathMTU: 1500, every: 10 * time.Second, least: 12, most: 12},
		"the same, with a smaller MTU":     {pathMTU: 1300, every: 10 * time.Second, least: 12, most: 12},
		"metered, a packet a second":       {metered: true, pathMTU: 1500, every: time.Second, rate: 1200, least: 1, most: 2},
		"metered, a hundred in one second": {metered: true, pathMTU: 1500, every: time.Second, rate: 120_000, least: 38, most: 40},
	} {
		synctest.Test(t, func(t *testing.T) {
			var packets atomic.Uint32
			cfg := Config{Metered: row.metered, MTUSizes: []int{1232, 1452}, Long: func(trust.GatewayID) uint32 { return packets.Load() }}
			a, b := idlePair(t, cfg, Traits{})
			probes := 0
			a.net.mu.Lock()
			a.net.tooLong = func(size int) bool {
				if size > probeSize {
					probes++
				}
				return size > row.pathMTU
			}
			a.net.mu.Unlock()
			for range 2 { // the first round has the search
				a.net.mu.Lock()
				probes = 0
				a.net.mu.Unlock()
				for range 2 * time.Minute / row.every {
					packets.Add(1)
					a.prober.Measure(b.id)
					if row.rate > 0 {
						a.prober.Active(b.id, row.rate)
					}
					pass(row.every)
				}
			}
			a.net.mu.Lock()
			defer a.net.mu.Unlock()
			if probes < row.least || probes > row.most {
				t.Errorf("%s: %d long probes, want %d to %d", name, probes, row.least, row.most)
			}
		})
	}
}
