// Package checktest makes checks from names, for tests.
package checktest

import "github.com/planetmesh/planetmesh/internal/diagnostics/check"

// Named returns the check that a gateway reads if a peer sends name. That check need not be declared.
func Named(name string) (c check.Check) {
	_ = c.UnmarshalText([]byte(name)) // accepts every name
	return c
}
