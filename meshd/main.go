// Meshd is the gateway daemon and command line of Planetmesh, a site-to-site mesh VPN on
// WireGuard. The commands are in internal/command, and the daemon that "meshd run" starts is in
// internal/daemon.
//
// docs/reference/meshd-commands.md is the command reference, and docs/reference/configuration.md describes
// meshd.yaml.
package main

import "github.com/planetmesh/planetmesh/meshd/internal/command"

func main() { command.Main() }
