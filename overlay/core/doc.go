// Package core is the implementation of a gateway, with everything that meshd needs of it.
//
// The package has no promise of stability: any name can change or go in any release. Programs use
// [github.com/planetmesh/planetmesh/overlay/meshnet] or [github.com/planetmesh/planetmesh/overlay].
//
// [Open] builds the components of overlay/internal and runs them as a [Mesh]. All methods of a Mesh are safe for concurrent use.
package core
