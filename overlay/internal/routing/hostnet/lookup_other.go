//go:build !linux

package hostnet

import "net/netip"

// RouteTo returns an error that matches errors.ErrUnsupported.
func RouteTo(_, _ netip.Addr) (HostRoute, error) { return HostRoute{}, unsupported() }

// Neighbours returns an error that matches errors.ErrUnsupported.
func (Facts) Neighbours() ([]Neighbour, error) { return nil, unsupported() }
