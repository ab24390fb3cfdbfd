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
// The files of the package share these terms:
//
//   - The inventory is the user's file that lists the sites and the hosts. A host's nodeIP is its address in the cluster.
//     Host.InCluster is true for nodes and load balancers, and false for a host that is only a gateway.
//   - The facts of a host are its observed state. Facts.Ours says that kubeinit has changed the host, and has recorded that
//     in the host's journal. Facts.Member says that kubeinit has run kubeadm there. Facts.Mesh is the status of meshd, or nil.
//   - The mesh is the WireGuard VPN between the sites. Its daemon, meshd, runs on the gateways. A gateway announces the
//     prefixes that the other sites reach through it.
//   - A member of the mesh is a host that is its own gateway (mesh: node), and Site.Gateways lists it. Such a host is
//     outside until it has joined the mesh.
//   - The founder is the host that creates a new mesh. It issues the tickets with which the other hosts join.
//   - A direction is the path from one host to another. A [Pair] holds the measurements of one direction.
//   - The source says where nodes get their programs: from package repositories, or from a bundle, which is an offline
//     archive. The programs may also be preinstalled.
package preflight
