// Package cluster implements kubeinit's operations on a cluster, such as [Apply], [Upgrade], [Reset] and [Restore].
//
// An operation opens a session: it reads the inventory, connects to the hosts, checks that they belong to the cluster
// and takes the cluster lock. It then builds steps, has the plan confirmed and runs the steps. Operations reach the
// user only through a [Console].
//
// The view is the terminal display of plans and progress. A program is an executable file, such as kubeinit or meshd,
// that the workstation uploads to a host.
//
// Package cli annotates errors. cli.Hint adds what the user should do next, cli.Usage marks a mistake on the command line,
// and cli.Faults marks a problem that a check has found. Each of them returns nil for a nil error.
package cluster
