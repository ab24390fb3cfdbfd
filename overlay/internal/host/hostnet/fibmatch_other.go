//go:build !linux

package hostnet

import "net/netip"

// HasSpecificRoute is false, because only the routes of Linux are read.
func HasSpecificRoute(netip.Addr) bool { return false }
