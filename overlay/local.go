package overlay

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/engine"
)

// firstTries is how often Open tries to apply the first state. What the host had a
// moment ago may be gone while containers start beside the gateway.
const firstTries = 3

// applyFirst puts the first state into effect.
func (c *control) applyFirst(ctx context.Context) error {
	for try := 1; ; try++ {
		err := c.apply(ctx)
		if err == nil || try == firstTries || ctx.Err() != nil {
			return err
		}
		c.log.Debug("first state not applied, trying again", "err", err)
		select {
		case <-ctx.Done():
		case <-time.After(settle):
		}
	}
}

// endpointOf is where a gateway is.
type endpointOf struct {
	addr netip.Addr
	of   string
}

// localPrefixes are the announced prefixes of others that this host cannot
// route into the overlay: it has them itself, or packets for the endpoint of a
// gateway would follow.
func (c *control) localPrefixes(all []engine.Announcement, room *desk) []engine.Local {
	endpoints := room.endpoints[:0]
	for _, a := range all {
		if path, ok := c.path(a.ID); ok && a.ID != c.self.id && path.Way.IsDirect() {
			endpoints = append(endpoints, endpointOf{path.Way.Addr().Addr(), a.Name})
		}
	}
	room.endpoints = endpoints
	slices.SortFunc(endpoints, func(a, b endpointOf) int {
		if c := a.addr.Compare(b.addr); c != 0 {
			return c
		}
		return strings.Compare(a.of, b.of)
	})
	var out []engine.Local
	for _, a := range all {
		if a.ID == c.self.id {
			continue
		}
		for _, r := range a.Routes {
			_, reason, collides := c.host.collision(r.Prefix)
			for _, e := range lyingIn(r.Prefix, endpoints, func(e endpointOf) netip.Addr { return e.addr }) {
				if !collides && !c.host.keeps(e.addr, r.Prefix) {
					reason, collides = "covers the endpoint of "+e.of, true
				}
			}
			if collides {
				out = append(out, engine.Local{Prefix: r.Prefix, Reason: reason})
			}
		}
	}
	return out
}
