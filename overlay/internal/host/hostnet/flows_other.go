//go:build !linux

package hostnet

import "net/netip"

// Flows returns an error that matches errors.ErrUnsupported.
func (Conntrack) Flows(func(Flow)) error { return unsupported() }

// Add returns an error that matches errors.ErrUnsupported.
func (Conntrack) Add([]Flow) error { return unsupported() }

// Revise returns an error that matches errors.ErrUnsupported.
func (Conntrack) Revise([]netip.Prefix, func(Connection) Revision) (int, error) {
	return 0, unsupported()
}

// IPv6Flows returns an error that matches errors.ErrUnsupported.
func (Conntrack) IPv6Flows(func(Flow)) error { return unsupported() }

// FollowParents returns an error that matches errors.ErrUnsupported.
func (Conntrack) FollowParents(func(Connection) Verdict) error { return unsupported() }

// StopDenied returns an error that matches errors.ErrUnsupported.
func (Conntrack) StopDenied(func(Connection) Verdict, bool) (bool, error) {
	return false, unsupported()
}
