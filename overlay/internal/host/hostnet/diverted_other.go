//go:build !linux

package hostnet

import "net/netip"

// Diverted returns an error that matches errors.ErrUnsupported.
func Diverted(string, []netip.Prefix, func() uint32) ([]*Diversion, error) { return nil, unsupported() }

// DefaultRules returns an error that matches errors.ErrUnsupported.
func DefaultRules(string, []netip.Prefix) ([]DefaultRule, error) { return nil, unsupported() }

// ReadFacts returns an error that matches errors.ErrUnsupported.
func ReadFacts(string) (Facts, error) { return Facts{}, unsupported() }
