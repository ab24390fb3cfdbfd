// Package previous is release 0.2.0. The simulator's build replaces this file with that of package current,
// compiled against the source of the release.
package previous

import "github.com/planetmesh/planetmesh/lab/sim/trust/release"

// Release returns nil in any other build.
func Release() release.Release { return nil }
