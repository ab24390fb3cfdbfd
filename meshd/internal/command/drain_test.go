package command

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestDrainWaitsUntilNothingPasses(t *testing.T) {
	for _, passes := range []time.Duration{0, 5 * time.Second, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			began, sent := time.Now(), uint64(0)
			err := awaitQuiet(t.Context(), func(context.Context) (s ctl.Status, _ error) {
				if sent += 32; time.Since(began) <= passes {
					sent += 128
				}
				s.Peers = []core.PeerStatus{{ID: "1", Gateway: "gw-far", TxBytes: sent}}
				return s, nil
			}, ctl.Status{}, time.Minute)
			if passes > time.Minute {
				if err == nil || !strings.Contains(err.Error(), "gw-far") {
					t.Errorf("packets without end: %v", err)
				}
			} else if took := time.Since(began); err != nil || took != passes+drainQuiet {
				t.Errorf("packets for %v: %v after %v", passes, err, took)
			}
		})
	}
}
