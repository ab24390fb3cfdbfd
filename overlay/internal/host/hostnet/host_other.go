//go:build !linux

package hostnet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"runtime"
)

// Host does not exist on this system: Open always returns an error.
type Host struct{}

// Open returns an error that matches errors.ErrUnsupported.
func Open(Config) (*Host, error) { return nil, unsupported() }

// Apply returns an error that matches errors.ErrUnsupported.
func (*Host) Apply(context.Context, Desired) error { return unsupported() }

// SetBypass returns an error that matches errors.ErrUnsupported.
func (*Host) SetBypass(context.Context, Facts, []uint16, []netip.Addr, []netip.Prefix) (bool, error) {
	return false, unsupported()
}

// RestorePolicyRouting returns an error that matches errors.ErrUnsupported.
func RestorePolicyRouting(string, Exit, UplinkGuard, *slog.Logger) error { return unsupported() }

// SetUplinkGuard returns an error that matches errors.ErrUnsupported.
func (*Host) SetUplinkGuard(context.Context, UplinkGuard) error { return unsupported() }

// SetExit returns an error that matches errors.ErrUnsupported.
func (*Host) SetExit(context.Context, Exit) error { return unsupported() }

// ForwardsForOthers always returns false.
func (*Host) ForwardsForOthers(string, netip.Prefix) bool { return false }

// SetScope does nothing.
func (*Host) SetScope([]netip.Prefix) {}

// Guard returns a guard that cannot be set.
func (*Host) Guard() *Guard { return &Guard{} }

// PreferBypass does nothing.
func (*Host) PreferBypass(map[netip.Addr]BypassRoute) {}

// Facts returns an error that matches errors.ErrUnsupported.
func (*Host) Facts() (Facts, error) { return Facts{}, unsupported() }

// Watch returns an error that matches errors.ErrUnsupported.
func (*Host) Watch(context.Context, func()) error { return unsupported() }

// Close has nothing to undo.
func (*Host) Close() error { return nil }

// Detach does nothing.
func (*Host) Detach() {}

func unsupported() error {
	return fmt.Errorf("host network on %s: %w", runtime.GOOS, errors.ErrUnsupported)
}
