package verify

import (
	"context"
	"sync"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// addons knows which add-ons an administrator has removed from the cluster. It asks the API once for each object.
type addons struct {
	api  *kube.Client
	warn func(string) // may be nil

	mu    sync.Mutex
	known map[string]bool // whether an object was removed, for each object about which the API was asked
}

// removed reports whether any of the objects was removed, and warns once for each removed object that it finds.
// If the API is not available, the result is false.
func (a *addons) removed(ctx context.Context, objects ...string) bool {
	if _, err := a.api.ReadyControlPlane(ctx); err != nil {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, o := range objects {
		if _, ok := a.known[o]; !ok {
			if a.known == nil {
				a.known = map[string]bool{}
			}
			a.known[o] = a.api.Removed(ctx, o)
			if a.known[o] && a.warn != nil {
				a.warn(o + " was removed from kube-system and stays removed; checks that need it are skipped")
			}
		}
		if a.known[o] {
			return true
		}
	}
	return false
}

// needing wraps a check that needs the objects. The wrapper ignores a failure if any of the objects was removed.
func (a *addons) needing(check checkFunc, objects ...string) checkFunc {
	return func(ctx context.Context, h host.Host) error {
		if err := check(ctx, h); err != nil && !a.removed(ctx, objects...) {
			return err
		}
		return nil
	}
}
