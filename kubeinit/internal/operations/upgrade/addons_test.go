package upgrade

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// rollout is a kube-proxy that needs 20 s on each of 40 nodes, and gets no further than reach.
type rollout struct {
	reach int
	since time.Time
}

// rolling is a control plane that reports a rollout.
type rolling struct {
	*simHost
	*rollout
}

func (h rolling) Run(ctx context.Context, c host.Command) (host.Output, error) {
	out, err := h.simHost.Run(ctx, c)
	if strings.Contains(strings.Join(c.Args, " "), "get daemonset kube-proxy") && strings.Contains(out.Stdout, "v1.34.4") {
		h.c.mu.Lock()
		defer h.c.mu.Unlock()
		if h.since.IsZero() {
			h.since = time.Now()
		}
		updated := min(h.reach, int(time.Since(h.since)/(20*time.Second)))
		if h.c.down > 0 && len(h.c.limits) == 0 {
			updated = 0
		}
		out.Stdout = strings.TrimSuffix(out.Stdout, "}") + fmt.Sprintf(`,"status":{"desiredNumberScheduled":%d,"updatedNumberScheduled":%d,"numberUnavailable":%d}}`,
			40+h.c.down, updated, h.c.down+min(1, 40-updated))
	}
	return out, err
}

func withRollout(t *testing.T, reach int) (steps.Input, *simCluster) {
	t.Helper()
	in, c := newUpgrade(t)
	r := &rollout{reach: reach}
	for _, h := range in.Inventory.With(inventory.ControlPlane) {
		in.Hosts[h.Name] = rolling{in.Hosts[h.Name].(*simHost), r}
	}
	return in, c
}

func TestUpgradeWaitsForKubeProxyWhileItMakesProgress(t *testing.T) {
	for down, limits := range [][]string{nil, {"2", "1"}} {
		synctest.Test(t, func(t *testing.T) {
			in, c := withRollout(t, 40)
			c.down = down
			if _, err := (&phase.Executor{Hosts: in.Hosts}).Apply(t.Context(), mustUpgrade(t, in)); err != nil || !slices.Equal(c.limits, limits) {
				t.Errorf("%d nodes down: %v; maxUnavailable %q, want %q", down, err, c.limits, limits)
			}
		})
	}
}

func TestNoNodeIsDrainedWhileKubeProxyIsStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in, c := withRollout(t, 30)
		for run := range 2 {
			_, err := (&phase.Executor{Hosts: in.Hosts}).Apply(t.Context(), mustUpgrade(t, in))
			if err == nil || !strings.Contains(err.Error(), "no progress for 5m0s") || slices.Contains(c.changed, "drain of master01") {
				t.Errorf("run %d: %v after %q", run, err, c.changed)
			}
		}
	})
}

func TestUpgradeLeavesRemovedAddonsRemoved(t *testing.T) {
	for _, removed := range [][]string{{kube.KubeProxy}, {kube.CoreDNS}, {kube.KubeProxy, kube.CoreDNS}} {
		synctest.Test(t, func(t *testing.T) {
			in, c := newUpgrade(t)
			c.removed = removed
			if _, err := (&phase.Executor{Hosts: in.Hosts}).Apply(t.Context(), mustUpgrade(t, in)); err != nil {
				t.Errorf("without %q: %v", removed, err)
			}
			if !slices.Contains(removed, kube.KubeProxy) && c.proxy != "v1.34.4" {
				t.Errorf("without %q: kube-proxy has %s", removed, c.proxy)
			}
		})
	}
}
