//go:build !linux

package hostnet

import "net/netip"

// RouteTo returns an error that matches errors.ErrUnsupported.
func RouteTo(_, _ netip.Addr) (HostRoute, error) { return HostRoute{}, unsupported() }

// Neighbours returns an error that matches errors.ErrUnsupported.
func (Facts) Neighbours() ([]Neighbour, error) { return nil, unsupported() }

// Counters has no counter to return.
func Counters() map[string]uint64 { return nil }

// IPsecPolicies has no policy to return.
func IPsecPolicies(_, _ netip.Addr) []string { return nil }

// LinkPackets returns an error that matches errors.ErrUnsupported.
func LinkPackets(string) (received, sent int64, _ error) { return 0, 0, unsupported() }
