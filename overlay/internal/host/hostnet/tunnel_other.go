//go:build !linux

package hostnet

import "github.com/planetmesh/planetmesh/overlay/internal/model/site"

// ConfigureTunnel returns an error that matches errors.ErrUnsupported.
func ConfigureTunnel(string, site.HostTunnel) error { return unsupported() }
