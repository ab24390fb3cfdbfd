package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// Routes returns the prefixes that this gateway announces.
func (m *Mesh) Routes() []Route {
	return m.publisher.Routes()
}

// SetRoutes replaces the announced prefixes. Other sites learn the change within seconds. Nothing changes if the routes
// are not a valid set, or if a route lies outside the grant. In the latter case the error is a *GrantError.
func (m *Mesh) SetRoutes(_ context.Context, routes []Route) error {
	if err := cmp.Or(loop.Closed(m.stopped), validateRoutes(routes)); err != nil {
		return err
	}
	return m.publisher.SetRoutes(routes)
}

// Carrier returns the name of the active gateway for a prefix that this gateway announces, and "" for other prefixes.
// The active gateway is the best live gateway of this site, as the other sites choose it. This gateway does not count as
// active while no gateway of another site answers here, nor for some seconds after a start that follows a crash.
func (m *Mesh) Carrier(prefix netip.Prefix) string { return m.site.Active(prefix) }

// SetDrained with true moves the traffic for all prefixes of this gateway to the other gateways of its site, as before
// maintenance. With false it undoes that. The setting persists over restarts. A drained gateway keeps forwarding what it
// receives, and becomes active again if no other gateway can be active. SetDrained returns when all live peers have the change.
//
// After ErrNoStandby nothing has changed. After ErrNoPath the change is in effect, but a peer could not be told and
// learns the change by gossip. The other errors are those of the store, and ErrClosed.
func (m *Mesh) SetDrained(ctx context.Context, drained bool) error {
	if err := loop.Closed(m.stopped); err != nil {
		return err
	}
	// The conntrack entries are copied before the routes move, so that established connections survive.
	if drained {
		m.connsync.HandOver(ctx)
	} else {
		m.connsync.TakeOver(ctx)
	}
	return m.site.SetDrained(ctx, drained)
}

// validateRoutes reports every error in routes that can be found without the certificate.
func validateRoutes(routes []Route) error {
	var errs []error
	if len(routes) > record.MaxRoutes {
		errs = append(errs, fmt.Errorf("routes: %d, want at most %d", len(routes), record.MaxRoutes))
	}
	for i, r := range routes {
		if !r.Prefix.IsValid() || r.Prefix != r.Prefix.Masked() {
			errs = append(errs, fmt.Errorf("route %v: want a prefix without host bits", r.Prefix))
			continue
		}
		for _, other := range routes[:i] {
			if other.Prefix.Overlaps(r.Prefix) {
				errs = append(errs, fmt.Errorf("route %v: overlaps %v", r.Prefix, other.Prefix))
			}
		}
	}
	return errors.Join(errs...)
}

// CheckLANRoutes returns, joined, every reason why this host cannot have the routes now. Examples are a next hop outside
// the host's networks, and a prefix that the host has itself or routes elsewhere. CheckLANRoutes changes nothing.
// It returns ErrUnsupported if there are routes and the device is not DeviceTUN, and ErrClosed.
func (m *Mesh) CheckLANRoutes(routes []LANRoute) error {
	if err := loop.Closed(m.stopped); err != nil {
		return err
	}
	return m.reconciler.CheckLANRoutes(routes)
}

// SetLANRoutes replaces the routes through hosts of the LANs. Nothing changes if a route is invalid, is given twice, or
// lies outside the grant. In the last case the error is a *GrantError.
//
// The gateway installs the routes within a second, and repairs them if another program changes them. A route that the
// host refuses shows as a warning in Status. Close removes the routes.
//
// SetLANRoutes returns ErrUnsupported if there are routes and the device is not DeviceTUN, and ErrClosed.
func (m *Mesh) SetLANRoutes(routes []LANRoute) error {
	if err := loop.Closed(m.stopped); err != nil {
		return err
	}
	return m.reconciler.SetLANRoutes(routes)
}

// LANRoutes returns the routes through hosts of the LANs.
func (m *Mesh) LANRoutes() []LANRoute {
	return m.reconciler.LANRoutes()
}
