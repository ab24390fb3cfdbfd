// Package exampletest holds the tests that keep examples/ usable: every Go example builds and passes its tests outside
// this module, and every other file is checked.
package exampletest
