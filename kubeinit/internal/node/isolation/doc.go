// Package isolation confines the pods of tenants on a node. A pod in a namespace whose name begins with
// NamespacePrefix can open connections to the pods of that namespace, to the cluster's DNS and API Services, and to what
// the sites allow. It can use no other source address than its own. All other traffic is not filtered.
//
// Each node filters what its own pods send, with two nftables tables. Two programs write them:
//
//	container runtime ── Plugin ──┐                       ┌─ annotation of this Node ─▶ other nodes
//	                              ├─ Table ◀─ Daemon ◀────┤
//	                  nftables ◀──┘                       └─ annotations of the other Nodes
//
// Plugin is the last CNI plug-in of the pod network, so a pod starts only after its rules are in the kernel. Daemon adds
// the addresses that the same tenant has on other nodes; without it, new pods elsewhere are unreachable. The addresses
// are exchanged in annotations of the Nodes, because a node must not be able to read the pods of other nodes.
//
// A sandbox is the container runtime's name for the network namespace of one pod.
package isolation
