package verify

import (
	"context"
	"sync"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// addons knows which add-ons were removed. It asks the API once for each.
type addons struct {
	api  *kube.Client
	warn func(string) // may be nil

	mu    sync.Mutex
	known map[string]bool // true: removed
}

// removed reports whether one of the objects was removed, and warns of it once.
func (a *addons) removed(ctx context.Context, objects ...string) bool {
	if _, err := a.api.Plane(ctx); err != nil {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, o := range objects {
		if _, ok := a.known[o]; !ok {
			if a.known == nil {
				a.known = map[string]bool{}
			}
			if a.known[o] = a.api.Removed(ctx, o); a.known[o] && a.warn != nil {
				a.warn(o + " was removed from kube-system and stays removed; checks that need it are skipped")
			}
		}
		if a.known[o] {
			return true
		}
	}
	return false
}

// needing makes a check pass if it fails while an add-on that it needs is removed.
func (a *addons) needing(check func(context.Context, host.Host) error, objects ...string) func(context.Context, host.Host) error {
	return func(ctx context.Context, h host.Host) error {
		if err := check(ctx, h); err != nil && !a.removed(ctx, objects...) {
			return err
		}
		return nil
	}
}
