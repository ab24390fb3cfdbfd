// Package preflight checks the hosts of an inventory before anything is changed on them. Each finding has its cause
// in one sentence, and the command that fixes it.
//
// [Run] reads the facts of all hosts (package facts). It then starts an agent (package probe) on each host of the
// cluster, and the agents measure both directions of every pair of hosts. The result is a [Report].
//
// [Findings] evaluates a report without contacting any host, so a stored report can be evaluated again. The commands
// that open a port come from package firewall.
//
// The checks are the methods of checker, hostChecker and networkChecker. The network checks describe the affected paths with
// scopes (scope.go), so that one finding can cover many pairs of hosts.
//
// A direction is the path from one host to another, and a [Pair] holds its measurements. A member is outside until it has
// joined the mesh.
package preflight
