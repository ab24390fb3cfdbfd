//go:build !linux

package hostnet

import (
	"log/slog"
	"net/netip"
)

// Guard does not exist on this system.
type Guard struct{}

// NewGuard returns a guard that cannot be set.
func NewGuard(string, *slog.Logger) *Guard { return &Guard{} }

// Set returns an error that matches errors.ErrUnsupported.
func (*Guard) Set([]netip.Prefix) error { return unsupported() }

// Add returns an error that matches errors.ErrUnsupported.
func (*Guard) Add([]netip.Prefix) error { return unsupported() }

// Forget returns an error that matches errors.ErrUnsupported.
func Forget([]netip.Prefix, func(Connection) bool) (int, error) { return 0, unsupported() }

// Prefixes returns an error that matches errors.ErrUnsupported.
func (*Guard) Prefixes() ([]netip.Prefix, error) { return nil, unsupported() }

// ReadFacts returns an error that matches errors.ErrUnsupported.
func ReadFacts(string) (Facts, error) { return Facts{}, unsupported() }
