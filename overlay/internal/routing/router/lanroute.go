package router

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// MaxLANRoutes allows one /24 per node for a /14 of pod addresses.
const MaxLANRoutes = 1024

// ValidateLANRoutes reports the errors in routes that do not depend on the host. Host.CheckLAN reports the others.
func ValidateLANRoutes(routes []hostnet.LANRoute, granted []netip.Prefix) error {
	if len(routes) > MaxLANRoutes {
		return fmt.Errorf("lan routes: %d, want at most %d", len(routes), MaxLANRoutes)
	}
	seen := make(map[netip.Prefix]bool, len(routes))
	var errs []error
	for _, r := range routes {
		err := r.Validate()
		switch {
		case err != nil:
		case seen[r.Prefix]:
			err = fmt.Errorf("lan route %v: given twice", r.Prefix)
		case !cidr.CoveredBy(r.Prefix, granted):
			err = &meshtypes.GrantError{Prefix: r.Prefix, Granted: granted}
		}
		seen[r.Prefix] = true
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (h *kernel) CheckLAN(routes []hostnet.LANRoute) error {
	if len(routes) == 0 {
		return nil
	}
	if err := h.refresh(); err != nil { // the caller may just have changed the host
		return err
	}
	facts := withoutAttached(h.Facts(), h.attachments())
	var errs []error
	for _, r := range routes {
		_, err := facts.CheckLAN(r)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
