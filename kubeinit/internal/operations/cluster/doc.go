// Package cluster implements kubeinit's operations on a cluster, such as [Apply], [Upgrade], [Reset] and [Restore].
//
// An operation opens a session: it reads the inventory, connects to the hosts, checks that they belong to the cluster
// and takes the cluster lock. It then builds steps, has the plan confirmed and runs the steps. Operations reach the
// user only through a [Console].
//
// The files of the package share these terms:
//
//   - The workstation is the machine on which the user runs kubeinit.
//   - A program is an executable file, such as kubeinit or meshd, that the workstation uploads to a host.
//   - An agent is the copy of kubeinit on a host. It probes the network and runs commands for the workstation.
//   - A finding is a problem that package preflight or status reports. A finding has an ID, a severity and a fix.
//   - The decisions (plan.Decisions) are the values that kubeinit has chosen for a cluster, such as the pod ranges and
//     etcd's timers. The control planes store the decisions, and later runs reuse them.
//   - The journal of a host records kubeinit's changes there, so that a reset can roll them back.
//   - A member is a host that runs meshd as its own gateway (mesh: node). An issuer is a gateway or a member that admits
//     new members to the mesh.
//   - A lent node is a server that is not in the inventory. Its owner joins it to the cluster with an invitation.
package cluster
