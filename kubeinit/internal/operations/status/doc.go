// Package status reads the state of a cluster and judges its health, for kubeinit status. Read is the entry point.
//
// Terms:
//
//   - The inventory is the file that lists the cluster's sites and hosts. A listed host is a host of the inventory.
//   - The decisions are the values that "kubeinit apply" has chosen and stored in the cluster, such as the pod ranges.
//   - A finding is one problem, with an ID, a severity (fault or warning) and a fix, which is usually a command line.
//     A check that cannot run gives the warning not-checked.
//   - A lent node is a worker that its owner has installed, without giving SSH access to the operator. It is not listed.
//   - A member of the mesh is a host that runs meshd itself, because its site has "mesh: node" and no gateway.
//   - An issuer is a meshd that signs the certificates of the mesh.
package status
