//go:build !linux

package hostnet

import (
	"context"

	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// ConfigureTunnel returns an error that matches errors.ErrUnsupported.
func ConfigureTunnel(string, site.HostTunnel) error { return unsupported() }

// RemoveTunnelRoutes returns an error that matches errors.ErrUnsupported.
func RemoveTunnelRoutes(string, []site.TunnelRoute) error { return unsupported() }

// SetAroundTunnels returns an error that matches errors.ErrUnsupported.
func (*Host) SetAroundTunnels(context.Context, []BypassRoute) error { return unsupported() }
