// Package wholeplanet runs the sites of examples/planets/717-sites.json in one process, in virtual
// time: make planet.
package wholeplanet
