// Package wgpeer handles the configuration formats of plain WireGuard peers. [Remote.Print] prints the configuration for
// the remote end of a tunnel, such as a router or a phone. [Import] converts a wg-quick file into entries of meshd.yaml.
// The package reads no file and contacts no daemon.
//
// The gateway is the machine that runs meshd. A plain peer, or remote end, runs only WireGuard, and reaches the mesh through
// its tunnel to a gateway. A router may have two such tunnels to two gateways, a preferred tunnel and a standby (see [Rank]).
// The check script runs on such a router, pings the gateways through both tunnels, and moves the routes to a working tunnel.
package wgpeer
