package reconcile

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
)

// SetAttachments replaces the attached interfaces.
func (c *Reconciler) SetAttachments(list []site.Attachment) error {
	if err := c.cfg.Host.CheckAttachments(list); err != nil {
		return err
	}
	c.mu.Lock()
	c.attachments = slices.Clone(list)
	c.mu.Unlock()
	c.attachmentsSet.Add(1)
	c.Trigger()
	return nil
}

// SetAttachedPrefixes replaces the prefixes of all attached peers, connected or not.
func (c *Reconciler) SetAttachedPrefixes(prefixes []netip.Prefix) {
	c.mu.Lock()
	c.attachedPrefixes = slices.Clone(prefixes)
	c.mu.Unlock()
	c.Trigger()
}

// SetSNAT replaces overlay.Config.SNAT.
func (c *Reconciler) SetSNAT(prefixes []netip.Prefix) {
	c.mu.Lock()
	c.snat = slices.Clone(prefixes)
	c.mu.Unlock()
	c.Trigger()
}

// CheckLANRoutes reports why routes are invalid or cannot be installed now. It changes nothing.
func (c *Reconciler) CheckLANRoutes(routes []hostnet.LANRoute) error {
	return errors.Join(router.ValidateLANRoutes(routes, c.cfg.Self.Granted()), c.cfg.Host.CheckLAN(routes))
}

// SetLANRoutes replaces the routes through hosts of the LANs. It accepts routes that cannot be installed yet.
func (c *Reconciler) SetLANRoutes(routes []hostnet.LANRoute) error {
	if !c.cfg.Host.Managed() && len(routes) > 0 {
		return c.cfg.Host.CheckLAN(routes) // router.ErrUnsupported
	}
	if err := router.ValidateLANRoutes(routes, c.cfg.Self.Granted()); err != nil {
		return err
	}
	c.mu.Lock()
	c.lan = slices.Clone(routes)
	c.mu.Unlock()
	c.Trigger()
	return nil
}

// LANRoutes returns what SetLANRoutes set.
func (c *Reconciler) LANRoutes() []hostnet.LANRoute {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.lan)
}
