//go:build !linux

package hostnet

// AddWireGuard returns an error that matches errors.ErrUnsupported.
func AddWireGuard(string, string, int) (bool, error) { return false, unsupported() }

// RemoveWireGuard has nothing to remove.
func RemoveWireGuard(string, string) error { return nil }
