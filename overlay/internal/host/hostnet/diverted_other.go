//go:build !linux

package hostnet

import "net/netip"

// Diverted returns an error that matches errors.ErrUnsupported.
func Diverted(string, []netip.Prefix, func() uint32) ([]*Diversion, error) { return nil, unsupported() }
