// Package cluster implements kubeinit's operations on a cluster, such as [Apply], [Upgrade], [Reset] and [Restore].
//
// An operation opens a session: it reads the inventory, connects to the hosts, checks that they belong to the cluster
// and takes the cluster lock. It then builds steps, has the plan confirmed and runs the steps. Operations reach the
// user only through a [Console].
//
// The files of the package share these terms:
//
//   - The workstation is the machine on which the user runs kubeinit.
//   - The inventory is the user's file that lists the sites, the hosts and the settings of a cluster.
//   - A step (phase.Step) is a unit of work on one host. A plan lists the changes that the steps would make. A step is
//     destructive if it deletes data.
//   - The view is the terminal display of plans and progress.
//   - A program is an executable file, such as kubeinit or meshd, that the workstation uploads to a host.
//   - An agent is the copy of kubeinit on a host. It probes the network and runs commands for the workstation.
//   - The facts of a host are its observed state. Facts.Member says that kubeinit has run kubeadm there; that field is
//     unrelated to the members of the mesh.
//   - A finding is a problem that package preflight or status reports. A finding has an ID, a severity and a fix.
//   - The decisions (plan.Decisions) are the values that kubeinit has chosen for a cluster, such as the pod ranges and
//     etcd's timers. The control planes store the decisions, and later runs reuse them.
//   - The journal of a host records kubeinit's changes there, so that a reset can roll them back.
//   - A skipped host is in the inventory, but the run leaves it unchanged (--limit, --skip-unreachable).
//   - The source says where nodes get their programs: from package repositories, or from a bundle, which is an offline
//     archive. The programs may also be preinstalled.
//   - The mesh is the WireGuard VPN between the sites. Its daemon is meshd, which runs on the gateway of a site.
//   - A member is a host that runs meshd as its own gateway (mesh: node). An issuer is a gateway or a member that admits
//     new members to the mesh. A new member presents a ticket, which is a single-use credential from an issuer.
//   - The recovery secret of a mesh is needed to replace the mesh's root CA after its key is lost.
//   - A lent node is a server that is not in the inventory. Its owner joins it to the cluster with an invitation.
//
// Package cli annotates errors. cli.Hint adds what the user should do next, cli.Usage marks a mistake on the command line,
// and cli.Faults marks a problem that a check has found. Each of them returns nil for a nil error.
package cluster
