// Package meshtypes declares the types that the library's API and the components of a gateway share, so that each exists once.
//
// Programs read the fields here, and use the aliases in package [github.com/planetmesh/planetmesh/overlay], whose promise of
// stability covers them. The comments name the functions and methods of that package and of overlay/core.
//
// "JSON-stable" marks a type whose JSON form stays compatible between releases.
package meshtypes
