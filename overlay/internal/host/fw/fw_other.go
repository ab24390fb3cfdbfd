//go:build !linux

package fw

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"runtime"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

// Firewall does not exist on this system: Open always returns an error.
type Firewall struct{}

// Open returns an error that matches errors.ErrUnsupported.
func Open(Config) (*Firewall, error) { return nil, unsupported() }

// Apply returns an error that matches errors.ErrUnsupported.
func (*Firewall) Apply(Desired) error { return unsupported() }

// Repair returns an error that matches errors.ErrUnsupported.
func (*Firewall) Repair() error { return unsupported() }

// CountHits has no rule to count.
func (*Firewall) CountHits() error { return nil }

// BlocksExit returns false.
func (*Firewall) BlocksExit([]hostnet.HostRoute) bool { return false }

// ExitTransit returns no packets.
func (*Firewall) ExitTransit() (out [2]Direction) { return out }

// Sources returns an error that matches errors.ErrUnsupported.
func (*Firewall) Sources() (map[netip.Prefix]uint64, error) { return nil, unsupported() }

// Untracked returns an error that matches errors.ErrUnsupported.
func (*Firewall) Untracked() (packets uint64, needed bool, _ error) { return 0, false, unsupported() }

// SetKillSwitch returns an error that matches errors.ErrUnsupported.
func SetKillSwitch(string, KillSwitch) error { return unsupported() }

// SetEgress returns an error that matches errors.ErrUnsupported.
func SetEgress(string, Egress) error { return unsupported() }

// Supported returns an error that matches errors.ErrUnsupported.
func Supported(string) error { return unsupported() }

// ForwardsPort returns an error that matches errors.ErrUnsupported.
func (*Firewall) ForwardsPort(policy.Flow) (bool, error) { return false, unsupported() }

// CountTransit does nothing.
func (*Firewall) CountTransit(bool) {}

// Routed returns an error that matches errors.ErrUnsupported.
func (*Firewall) Routed() (Routed, error) { return Routed{}, unsupported() }

// Transit returns an error that matches errors.ErrUnsupported.
func (*Firewall) Transit() ([2]Transit, uint64, error) { return [2]Transit{}, 0, unsupported() }

// Leaks returns an error that matches errors.ErrUnsupported.
func (*Firewall) Leaks() (Leaks, error) { return Leaks{}, unsupported() }

// compiledLists has no lists to cache.
type compiledLists struct{}

// MayKeepSource returns false.
func (*Firewall) MayKeepSource() bool { return false }

// HasFlowtable returns false.
func (*Firewall) HasFlowtable() bool { return false }

// Unprotected has no ACL to report on.
func (*Firewall) Unprotected() error { return nil }

// Blocked has no network to report.
func (*Firewall) Blocked() []Subnet { return nil }

// Admits knows of no source.
func (*Firewall) Admits(string, netip.Addr) bool { return false }

// TakeRejected has no packet to report.
func (*Firewall) TakeRejected() uint64 { return 0 }

// Watch returns an error that matches errors.ErrUnsupported.
func (*Firewall) Watch(context.Context, func(own bool)) error { return unsupported() }

// Close has nothing to remove.
func (*Firewall) Close() error { return nil }

// CloseForRestart has nothing to keep.
func (*Firewall) CloseForRestart() error { return nil }

// Generation is 0: no table is ever installed.
func (*Firewall) Generation() uint64 { return 0 }

// Detach has nothing to keep.
func (*Firewall) Detach() error { return nil }

// Diagnose returns an error that matches errors.ErrUnsupported.
func Diagnose(string, []string, []string) ([]Finding, error) { return nil, unsupported() }

// DiagnosePort returns an error that matches errors.ErrUnsupported.
func DiagnosePort(string, Port, []Uplink) ([]Finding, error) { return nil, unsupported() }

// Tracer does not exist on this system.
type Tracer struct{}

// Trace returns an error that matches errors.ErrUnsupported.
func Trace(TraceConfig) (*Tracer, error) { return nil, unsupported() }

// Read has no event to read.
func (*Tracer) Read() {}

// Passages returns an error that matches errors.ErrUnsupported.
func (*Tracer) Passages() ([]Passage, error) { return nil, unsupported() }

// Close has nothing to remove.
func (*Tracer) Close() error { return nil }

// RemoveTraces has nothing to remove.
func RemoveTraces(string) error { return nil }

// Marks returns an error that matches errors.ErrUnsupported.
func Marks(string) (uint32, error) { return 0, unsupported() }

// RedirectDNS returns an error that matches errors.ErrUnsupported.
func (*Firewall) RedirectDNS([]netip.AddrPort) error { return unsupported() }

// Dropped has no source to report.
func (*Firewall) Dropped() []netip.Addr { return nil }

// WatchDrops returns an error that matches errors.ErrUnsupported.
func (*Firewall) WatchDrops(context.Context, func()) error { return unsupported() }

// DNATTargets returns an error that matches errors.ErrUnsupported.
func DNATTargets(...string) ([]netip.Prefix, error) { return nil, unsupported() }

// CanSharePort returns an error that matches errors.ErrUnsupported.
func CanSharePort(string) error { return unsupported() }

func unsupported() error {
	return fmt.Errorf("firewall on %s: %w", runtime.GOOS, errors.ErrUnsupported)
}
