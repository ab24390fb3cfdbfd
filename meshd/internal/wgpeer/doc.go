// Package wgpeer handles the configuration formats of plain WireGuard peers. [Remote.Print] prints the configuration for
// the remote end of a tunnel, such as a router or a phone. [Import] converts a wg-quick file into entries of meshd.yaml.
// The package reads no file and contacts no daemon.
package wgpeer
