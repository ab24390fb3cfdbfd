// Package cluster implements kubeinit's operations on a cluster, such as [Apply], [Upgrade], [Reset] and [Restore].
//
// An operation opens a session: it reads the inventory, connects to the hosts, checks that they belong to the cluster
// and takes the cluster lock. It then builds steps, has the plan confirmed and runs the steps. Operations reach the
// user only through a [Console].
package cluster
